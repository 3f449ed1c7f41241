//! Generates and checks two lists of limits. `docs/reference/limits.md` shows the limits that affect users, and
//! `golden/limits.txt` lists all exported limits with their reasons. Update them with
//! `UPDATE_GOLDEN=1 cargo test -p pyralog --test limits`.

#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

// Nothing may depend on the query packages, so their limits are compiled here.
#[expect(dead_code, unreachable_pub, reason = "the page shows only some limits")]
#[path = "../../query/documents/src/limits.rs"]
mod documents;
#[expect(dead_code, unreachable_pub, reason = "the page shows only some limits")]
#[path = "../../query/engine/src/limits.rs"]
mod engine;
#[expect(dead_code, unreachable_pub, reason = "the page shows only some limits")]
#[path = "../../query/graph/src/limits.rs"]
mod graph;
#[expect(dead_code, unreachable_pub, reason = "the page shows only some limits")]
#[path = "../../query/graphql/src/limits.rs"]
mod graphql;
#[expect(dead_code, unreachable_pub, reason = "the page shows only some limits")]
#[path = "../../query/iceberg/src/limits.rs"]
mod iceberg;
#[expect(dead_code, unreachable_pub, reason = "the page shows only some limits")]
#[path = "../../query/rdf/src/limits.rs"]
mod rdf;
#[expect(dead_code, unreachable_pub, reason = "the page shows only some limits")]
#[path = "../../query/tables/src/limits.rs"]
mod tables;
#[expect(unreachable_pub, reason = "the module belongs to a library")]
#[path = "../../query/tensor/src/limits.rs"]
mod tensor;
#[expect(unreachable_pub, reason = "the module belongs to a library")]
#[path = "../../query/search/src/text/limits.rs"]
mod text;
#[expect(dead_code, unreachable_pub, reason = "the page shows only some limits")]
#[path = "../../query/zarr/src/limits.rs"]
mod zarr;

use std::fmt::Write as _;
use std::path::Path;

const HEAD: &str = "\
# Limits

The limits that users meet. A test takes the values from the code; `tools/tests/golden/limits.txt` lists all limits of the log
server with their reasons. The query packages have theirs in `limits.rs`.
";

/// A section of the page: its title and its rows. A row has a description, the package that exports the limit, and the
/// limit's name in that package.
type Section = (&'static str, &'static [(&'static str, &'static str, &'static str)]);

const SECTIONS: [Section; 9] = [
    (
        "Records",
        &[
            ("Key", "formats", "KEY_BYTES_MAX"),
            ("Value", "formats", "VALUE_BYTES_MAX"),
            ("Headers of a record", "formats", "HEADERS_PER_RECORD_MAX"),
            ("All headers of a record together", "formats", "HEADER_BYTES_PER_RECORD_MAX"),
            ("Key, value and headers of a large record", "formats", "LARGE_RECORD_BYTES_MAX"),
            ("Headers of a large record", "formats", "LARGE_HEADERS_MAX"),
            ("Records in a batch", "formats", "RECORDS_PER_BATCH_MAX"),
            ("Batch, stored or unpacked", "formats", "BATCH_BYTES_MAX"),
            ("Batches of one request together", "log", "APPEND_BYTES_MAX"),
        ],
    ),
    (
        "Logs",
        &[
            ("Name of a log", "wire", "NAME_BYTES_MAX"),
            ("Partitions of a log", "wire", "PARTITIONS_MAX"),
            ("Partitions of a server", "catalog", "PARTITIONS_TOTAL_MAX"),
            ("Logs of a server", "catalog", "LOGS_MAX"),
            ("Definitions of all logs and accounts together", "catalog", "CATALOG_BYTES_MAX"),
            ("Smallest segment", "wire", "SEGMENT_BYTES_MIN"),
            ("Largest segment", "wire", "SEGMENT_BYTES_MAX"),
            ("Shortest `--segment-age`", "wire", "SEGMENT_AGE_MS_MIN"),
            ("Segments of a partition in the object store", "log", "REMOTE_SEGMENTS_MAX"),
        ],
    ),
    (
        "Clients",
        &[
            ("Batches in flight for each partition", "client", "IN_FLIGHT_MAX"),
            ("Memory for the producer sessions of a partition", "log", "SESSION_TABLE_BYTES_MAX"),
            ("Time after which an idle producer session may expire", "log", "SESSION_IDLE_MAX"),
            (
                "Batches of a session in which retries are recognised",
                "log",
                "SESSION_WINDOW_BATCHES",
            ),
            ("Buffer of a producer", "client", "BUFFER_BYTES_MAX"),
            ("Linger", "client", "LINGER_MAX"),
            ("Answer to a fetch", "wire", "FETCH_BYTES_MAX"),
            ("Time that a fetch waits for records", "wire", "WAIT_MS_MAX"),
            ("Connections of a core, by default", "shard", "CONNECTIONS_PER_SHARD"),
            ("Partitions in a trust file", "client", "TRUST_PARTITIONS_MAX"),
        ],
    ),
    (
        "Ids and counters",
        &[
            ("Ids in one request", "wire", "IDS_PER_REQUEST_MAX"),
            ("Numbers in one request", "wire", "NUMBERS_PER_REQUEST_MAX"),
            ("Name of a counter", "wire", "COUNTER_NAME_BYTES_MAX"),
            ("Counters of a core", "shard", "COUNTERS_PER_SHARD_MAX"),
        ],
    ),
    (
        "Leases",
        &[
            ("Name of a lease", "wire", "LEASE_NAME_BYTES_MAX"),
            ("Shortest time to live", "wire", "LEASE_TTL_MS_MIN"),
            ("Longest time to live", "wire", "LEASE_TTL_MS_MAX"),
            ("Holder and waiters of one lease", "groups", "LEASE_QUEUE_MAX"),
            ("Holders and waiters of all leases", "groups", "LEASE_CLAIMS_MAX"),
        ],
    ),
    (
        "Records over HTTP",
        &[
            ("Requests at once", "http", "RECORD_CALLS_MAX"),
            ("Compressed body, JSON array or OTLP request", "http", "BODY_BYTES_MAX"),
            ("Records of one OTLP request, as JSON", "http", "CONVERTED_BYTES_MAX"),
            ("Nesting depth of an OTLP value", "http", "VALUE_DEPTH_MAX"),
            ("Size at which a response ends", "http", "ANSWER_BYTES"),
            ("Time that a request waits for records", "http", "WAIT_MAX"),
            ("Partitions that one request waits for", "http", "WAIT_PARTITIONS_MAX"),
        ],
    ),
    (
        "Clients of Kafka",
        &[
            ("Request", "kafka", "REQUEST_BYTES_MAX"),
            ("Size at which a response ends", "kafka", "ANSWER_BYTES_MAX"),
            ("Time that a request waits for records", "kafka", "WAIT_MAX"),
            ("Groups of a core", "groups", "GROUPS_MAX"),
            ("Members of a group", "groups", "MEMBERS_MAX"),
            ("Partitions that all share groups together read", "groups", "SHARE_QUEUES_MAX"),
            ("Records of a partition that a share group has open", "groups", "SHARE_WINDOW_MAX"),
            ("Schema", "schemas", "SCHEMA_BYTES_MAX"),
            ("Versions of a subject", "schemas", "SCHEMA_VERSIONS_MAX"),
            ("Schemas of all subjects together", "schemas", "REGISTRY_BYTES_MAX"),
        ],
    ),
    (
        "Key-value spaces",
        &[
            ("Key, field or member", "kv", "KEY_BYTES_MAX"),
            ("String, element, or entry of a stream", "kv", "PAGED_VALUE_BYTES_MAX"),
            ("Command, transaction or reply of a Redis client", "kv", "TRANSFER_BYTES_MAX"),
            ("Command of a native client", "kv", "COMMAND_BYTES_MAX"),
            ("Reply to a native client", "kv", "REPLY_BYTES_MAX"),
            ("Pattern", "kv", "PATTERN_BYTES_MAX"),
            ("Keys of a partition", "kv", "KEYS_MAX"),
            ("Messages that wait for a subscriber", "kv", "MAILBOX_BYTES_MAX"),
            ("Time of a script, by default", "kv", "SCRIPT_TIME_DEFAULT"),
            ("Memory of the scripts of a partition", "kv", "SCRIPT_BYTES_MAX"),
        ],
    ),
    (
        "Server",
        &[
            ("Cores", "cluster", "SHARDS_MAX"),
            ("Age of unsynced records, below `synced`", "log", "UNSYNCED_AGE_MAX"),
            ("Damaged ranges listed for a partition", "log", "DAMAGES_MAX"),
            ("Time that a stop waits for clients, by default", "shard", "SHUTDOWN_GRACE"),
        ],
    ),
];

/// The description, value and unit of the limits of databases.
const DATABASES: [(&str, u64, &str); 66] = [
    ("Row", tables::ROW_BYTES_MAX as u64, "bytes"),
    ("Primary key or index entry", tables::KEY_BYTES_MAX as u64, "bytes"),
    ("Name of a table, column or constraint", tables::NAME_BYTES_MAX as u64, "bytes"),
    ("Columns of a table", tables::COLUMNS_MAX as u64, ""),
    ("Length of a `char(n)`", tables::CHAR_LENGTH_MAX as u64, ""),
    ("Tables of a database", tables::TABLES_MAX as u64, ""),
    ("Changes of a transaction", tables::TRANSACTION_BYTES_MAX, "bytes"),
    ("Duration of a transaction", tables::TRANSACTION_TIME_MAX.as_secs(), "seconds"),
    ("Savepoints of a transaction", tables::SAVEPOINTS_MAX as u64, ""),
    ("Result of `RETURNING`", tables::RETURNED_BYTES_MAX as u64, "bytes"),
    ("Processes of a host that have a database open", tables::STORES_MAX as u64, ""),
    ("Schema categories of a database", tables::CATEGORIES_MAX as u64, ""),
    ("Arrows and equations of a category", tables::CATEGORY_RULES_MAX as u64, ""),
    ("Steps of a migration", tables::MIGRATION_STEPS_MAX as u64, ""),
    ("Document", documents::DOCUMENT_BYTES_MAX as u64, "bytes"),
    ("Nesting of a document", documents::DOCUMENT_DEPTH_MAX as u64, ""),
    ("JSONPath or XPath expression", documents::PATH_BYTES_MAX as u64, "bytes"),
    ("Nodes that a JSONPath query visits", documents::PATH_NODES_MAX as u64, ""),
    ("Nodes that an XPath evaluation visits", documents::XPATH_WORK_MAX as u64, ""),
    ("Data that a patch copies or moves", documents::PATCH_BYTES_MAX as u64, "bytes"),
    ("SPARQL request, or RDF data over HTTP", rdf::REQUEST_BYTES_MAX as u64, "bytes"),
    ("Nesting of a SPARQL request", rdf::NESTING_MAX as u64, ""),
    ("Patterns of a SPARQL request, apart from `VALUES` and `DATA`", rdf::PATTERNS_MAX as u64, ""),
    ("Variables of a SPARQL query", rdf::VARIABLES_MAX as u64, ""),
    ("Computed string in SPARQL, or tag or text in RDF/XML", rdf::TEXT_BYTES_MAX as u64, "bytes"),
    ("Digits of a number in a SPARQL computation", rdf::NUMBER_DIGITS_MAX as u64, ""),
    ("Size of a SPARQL regular expression times that of its text", rdf::REGEX_WORK_MAX as u64, ""),
    ("Nesting of RDF/XML", rdf::XML_NESTING_MAX as u64, ""),
    ("Cypher query", graph::QUERY_BYTES_MAX as u64, "bytes"),
    ("Tokens of a Cypher query", graph::TOKENS_MAX as u64, ""),
    ("Clauses of a Cypher query", graph::CLAUSES_MAX as u64, ""),
    ("Nesting of a Cypher query", graph::NESTING_MAX as u64, ""),
    ("Levels of operators in a Cypher expression", graph::EXPRESSION_HEIGHT_MAX as u64, ""),
    ("String, list or map in Cypher", graph::VALUE_BYTES_MAX as u64, "bytes"),
    ("Nesting of a list or map in Cypher", graph::VALUE_DEPTH_MAX as u64, ""),
    ("Full-text query", text::QUERY_BYTES_MAX as u64, "bytes"),
    ("Words of a full-text query", text::QUERY_WORDS_MAX as u64, ""),
    ("Nesting of a full-text query", text::QUERY_DEPTH_MAX as u64, ""),
    ("Edits of a fuzzy word", text::EDITS_MAX as u64, ""),
    ("Characters of a fuzzy word", text::FUZZY_CHARS_MAX as u64, ""),
    ("Part of a word that a search compares", text::WORD_BYTES_MAX as u64, "bytes"),
    ("Words of a snippet", text::SNIPPET_WORDS_MAX as u64, ""),
    ("Marker of a snippet", text::MARKER_BYTES_MAX as u64, "bytes"),
    ("Dimensions of a vector", tensor::DIMENSIONS_MAX as u64, ""),
    ("Axes of a tensor", tensor::RANK_MAX as u64, ""),
    ("Elements of a tensor", tensor::ELEMENTS_MAX as u64, ""),
    ("Multiplications of a matrix product", tensor::MULTIPLICATIONS_MAX as u64, ""),
    ("Header of a Safetensors file", tensor::HEADER_BYTES_MAX as u64, "bytes"),
    (
        "Batch of a tensor column in Arrow or Parquet output",
        tensor::ARROW_COLUMN_BYTES_MAX as u64,
        "bytes",
    ),
    ("Metadata file of a Zarr store", zarr::METADATA_BYTES_MAX as u64, "bytes"),
    ("Groups and arrays of a Zarr store", zarr::NODES_MAX as u64, ""),
    ("Axes of a Zarr array", zarr::AXES_MAX as u64, ""),
    ("Decoded Zarr chunk", zarr::CHUNK_BYTES_MAX as u64, "bytes"),
    ("Codecs of a Zarr array", zarr::CODECS_MAX as u64, ""),
    ("Files of a Zarr store that `COPY` writes", zarr::WRITTEN_FILES_MAX as u64, ""),
    ("Referenced content of a batch of rows", engine::FILE_CONTENT_BYTES_MAX as u64, "bytes"),
    ("Modules of a database", tables::MODULES_MAX as u64, ""),
    ("Source of a module", tables::MODULE_BYTES_MAX as u64, "bytes"),
    ("Jobs, transforms and actors of a database", tables::BACKGROUND_ROUTINES_MAX as u64, ""),
    ("Rounds of triggers of a statement", tables::TRIGGER_ROUNDS_MAX as u64, ""),
    ("Changed rows of a round of triggers", tables::TRIGGER_BYTES_MAX as u64, "bytes"),
    ("Iceberg tables of a cluster", iceberg::TABLES_MAX as u64, ""),
    ("Name of an Iceberg table", iceberg::NAME_BYTES_MAX as u64, "bytes"),
    ("Location of an Iceberg table", iceberg::LOCATION_BYTES_MAX as u64, "bytes"),
    ("Data files of an Iceberg table", iceberg::DATA_FILES_MAX as u64, ""),
    (
        "Iceberg metadata file, above which snapshots expire early",
        iceberg::METADATA_BYTES_MAX as u64,
        "bytes",
    ),
];

const GRAPHQL: [(&str, usize, &str); 13] = [
    ("Tokens of a document", graphql::TOKENS_MAX, ""),
    ("Nesting of a document", graphql::NESTING_MAX, ""),
    ("Levels of fields, or of filters", graphql::DEPTH_MAX, ""),
    (
        "Fields and fragments of an operation, with its fragments expanded",
        graphql::SELECTIONS_MAX,
        "",
    ),
    ("Values in the arguments of an operation", graphql::VALUES_MAX, ""),
    ("Tables that a query reads, counted once for each field and filter", graphql::TABLES_MAX, ""),
    ("Values in the filters of a query, or in one write", graphql::PARAMETERS_MAX, ""),
    ("Statements of a mutation field", graphql::STATEMENTS_MAX, ""),
    ("Rows that a query fetches", graphql::ROWS_MAX, ""),
    ("Size of those rows", graphql::ROWS_BYTES_MAX, "bytes"),
    ("Response", graphql::RESPONSE_BYTES_MAX, "bytes"),
    ("Operations of a WebSocket", graphql::OPERATIONS_MAX, ""),
    ("Records by which a subscription trails its log", graphql::LAG_BYTES_MAX, "bytes"),
];

/// The name, value, unit and reason of a limit.
type Row = (&'static str, u64, &'static str, &'static str);

fn exported() -> [(&'static str, Vec<Row>); 19] {
    let own = |limits: Vec<pyralog_runtime::limits::Limit>| {
        limits.iter().map(|limit| (limit.name, limit.value, limit.unit, limit.why)).collect()
    };
    let rows = |limits: Vec<pyralog_log::limits::Limit>| {
        limits.iter().map(|limit| (limit.name, limit.value, limit.unit, limit.why)).collect()
    };
    [
        ("runtime", own(pyralog_runtime::limits::limits())),
        ("seq", rows(pyralog_seq::limits::limits())),
        ("formats", rows(pyralog_formats::limits::limits())),
        ("log", rows(pyralog_log::limits::limits())),
        ("store", rows(pyralog_store::limits::limits())),
        ("wire", rows(pyralog_wire::limits::limits())),
        ("client", rows(pyralog_client::limits::limits())),
        ("http", rows(pyralog_http::limits::limits())),
        ("schemas", rows(pyralog_schemas::limits::limits())),
        ("groups", rows(pyralog_groups::limits::limits())),
        ("kafka", rows(pyralog_kafka::limits::limits())),
        ("resp", rows(pyralog_resp::limits::limits())),
        ("replication", rows(pyralog_replication::limits::limits())),
        ("links", rows(pyralog_links::limits::limits())),
        ("cluster", rows(pyralog_cluster::limits::limits())),
        ("kv", rows(pyralog_kv::limits::limits())),
        ("auth", rows(pyralog_auth::limits::limits())),
        ("catalog", rows(pyralog_catalog::limits::limits())),
        ("shard", rows(pyralog_shard::limits::limits())),
    ]
}

/// Formats a value in the largest unit that gives a whole number.
fn shown(value: u64, unit: &str) -> String {
    let units: &[(u64, &str)] = match unit {
        "bytes" => &[(1 << 40, "TiB"), (1 << 30, "GiB"), (1 << 20, "MiB"), (1 << 10, "KiB")],
        "ms" | "milliseconds" => &[(3_600_000, "h"), (60_000, "min"), (1000, "s"), (1, "ms")],
        "seconds" => &[(3600, "h"), (60, "min"), (1, "s")],
        _ => &[],
    };
    match units.iter().find(|(size, _)| value.is_multiple_of(*size)) {
        Some((size, name)) => format!("{} {name}", value / size),
        None if unit == "bytes" => format!("{value} bytes"),
        None => grouped(value),
    }
}

/// Formats a number with commas as thousands separators.
fn grouped(value: u64) -> String {
    let digits = value.to_string();
    let groups: Vec<&str> =
        digits.as_bytes().rchunks(3).rev().map(|group| str::from_utf8(group).unwrap()).collect();
    groups.join(",")
}

fn page() -> String {
    let exported = exported();
    let mut page = HEAD.to_owned();
    for (title, limits) in SECTIONS {
        writeln!(page, "\n## {title}\n\n| what | limit |\n|---|---|").unwrap();
        for (what, package, name) in limits {
            let (_, rows) = exported.iter().find(|(found, _)| found == package).unwrap();
            let row = rows.iter().find(|(found, ..)| found == name);
            let (_, value, unit, _) = row.unwrap_or_else(|| panic!("{package} exports no {name}"));
            writeln!(page, "| {what} | {} |", shown(*value, unit)).unwrap();
        }
    }
    page += "\n## Databases\n\n| what | limit |\n|---|---|\n";
    for (what, value, unit) in DATABASES {
        writeln!(page, "| {what} | {} |", shown(value, unit)).unwrap();
    }
    page += "\n## GraphQL\n\n| what | limit |\n|---|---|\n";
    for (what, value, unit) in GRAPHQL {
        writeln!(page, "| {what} | {} |", shown(value as u64, unit)).unwrap();
    }
    page
}

fn list() -> String {
    let mut list = String::new();
    for (package, rows) in exported() {
        for (name, value, unit, why) in rows {
            writeln!(list, "{package} {name}={value} {unit}: {why}").unwrap();
        }
    }
    list
}

fn golden(path: &str, now: &str) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(path);
    if std::env::var_os("UPDATE_GOLDEN").is_some() {
        std::fs::write(&path, now).unwrap();
    }
    let found = std::fs::read_to_string(&path).unwrap();
    assert!(found == now, "run UPDATE_GOLDEN=1 cargo test -p pyralog --test limits");
}

#[test]
fn the_page_of_limits_has_the_values_of_the_code() {
    golden("../docs/reference/limits.md", &page());
}

#[test]
fn the_list_of_limits_is_what_the_packages_export() {
    golden("tests/golden/limits.txt", &list());
}
