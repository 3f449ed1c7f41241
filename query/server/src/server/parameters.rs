//! The parameters that a `PostgreSQL` client may set, besides the [variables](super::session) that have an effect.
//!
//! A setting is accepted only if results are what they would be with it. Any other is an error, because a client may rely on it.

use pyralog_engine::failure::Failure;

/// The hints that cannot change a result. A final `*` matches any rest.
const HINTS: &str = "work_mem maintenance_work_mem effective_cache_size random_page_cost seq_page_cost jit* geqo* enable_* \
                     hash_mem_multiplier parallel_* min_parallel_* max_parallel_* \
                     plan_cache_mode synchronous_commit lock_timeout deadlock_timeout row_security check_function_bodies \
                     escape_string_warning lc_messages log_* tcp_* hnsw.iterative_scan ivfflat.probes";

/// The parameters that have one behaviour here, each with the values that select it.
const FIXED: [(&str, &[&str]); 12] = [
    ("client_encoding", &["UTF8", "UTF-8", "UNICODE", "SQL_ASCII"]),
    ("datestyle", &["ISO, MDY", "ISO", "MDY"]),
    ("intervalstyle", &["postgres"]),
    ("standard_conforming_strings", &["on", "true"]),
    ("extra_float_digits", &["1", "2", "3"]),
    ("bytea_output", &["hex"]),
    ("role", &["none"]),
    ("replication", &["off", "false", "no", "0"]),
    ("session_replication_role", &["origin"]),
    ("transaction_timeout", &["0"]),
    ("default_tablespace", &[""]),
    ("default_table_access_method", &["heap"]),
];

/// The prefixes that are not free for the variables of applications.
const RESERVED: [&str; 4] = ["pyralog", "datafusion", "hnsw", "ivfflat"];

/// Checks that a parameter without an effect may get a value, or be reset if there is none. `name` is in lower case.
pub(super) fn check(name: &str, value: Option<&str>) -> Result<(), Failure> {
    let is_hint =
        |hint: &str| hint.strip_suffix('*').map_or(hint == name, |it| name.starts_with(it));
    let is_custom = name.split_once('.').is_some_and(|it| !RESERVED.contains(&it.0));
    if is_custom || HINTS.split(' ').any(is_hint) {
        return Ok(());
    }
    let items = value.into_iter().flat_map(|it| it.split(','));
    let mut items = items.map(|it| it.trim().trim_matches(['"', '\'']));
    let hint = match FIXED.iter().find(|it| it.0 == name) {
        Some((_, values)) => {
            let is_kept = |item: &str| values.iter().any(|it| it.eq_ignore_ascii_case(item));
            (!items.all(is_kept)).then(|| format!("{name} is always {:?}", values[0]))
        }
        // As in `PostgreSQL`, schemas that do not exist are skipped.
        None if name == "search_path" => {
            let first =
                items.find(|it| ["public", "information_schema"].contains(&&*it.to_lowercase()));
            let is_public =
                value.is_none() || first.is_some_and(|it| it.eq_ignore_ascii_case("public"));
            (!is_public).then(|| "all tables are in the schema public".to_owned())
        }
        None => {
            let text = format!("the parameter {name:?} is unknown or cannot be set");
            return Err(Failure::usage(text).with_sqlstate("42704"));
        }
    };
    hint.map_or(Ok(()), |hint| {
        let text = format!("{name} = {:?} is not supported", value.unwrap_or_default());
        Err(Failure::usage(text).hint(hint).with_sqlstate("0A000"))
    })
}
