//! `INFO`, which reports on the node's connections and on the selected key-value space.

use std::fmt::Write as _;

use pyralog_kv::arguments::{Args, lower};
use pyralog_kv::commands::{CommandResult, server};
use pyralog_wire::message::{SpaceConfig, SpaceStats};
use pyralog_wire::resp::Reply;

use super::RedisConnection;
use super::clients::ClientReport;
use super::introspection::REDIS_VERSION;

/// The title of a section, and its fields as `name:value`, separated by spaces.
type Section = (&'static str, String);

impl RedisConnection {
    /// Executes `INFO`. `wanted` lists the sections, or is empty for all of them.
    pub(super) async fn info(&mut self, wanted: Args<'_>) -> CommandResult {
        let replies = self.query_all_partitions(&[b"stats"]).await?;
        let reports = self.core.client_reports(None).await?;
        let space = self.core.space(&self.selected).filter(|_| !replies.is_empty());
        let sections =
            self.sections(space.map(|it| it.config).unwrap_or_default(), &replies, &reports);
        let has = |name: &str| wanted.iter().any(|word| word.eq_ignore_ascii_case(name.as_bytes()));
        let wants_all = wanted.is_empty()
            || wanted
                .iter()
                .any(|word| matches!(&*lower(word), b"all" | b"default" | b"everything"));
        let mut text = String::new();
        for (title, fields) in sections.iter().filter(|(title, _)| wants_all || has(title)) {
            let gap = if text.is_empty() { "" } else { "\r\n" };
            write!(text, "{gap}# {title}\r\n").expect("writing to a String cannot fail");
            text.extend(fields.split_whitespace().flat_map(|field| [field, "\r\n"]));
        }
        self.out.verbatim(&text);
        Ok(())
    }

    /// Builds all sections from the partitions' replies to `STATS` and the cores' reports.
    fn sections(
        &self,
        config: SpaceConfig,
        replies: &[Reply],
        reports: &[ClientReport],
    ) -> [Section; 8] {
        let mut stats = SpaceStats::default();
        for reply in replies {
            stats.add(reply);
        }
        let [peak, channels, patterns] = server::extra_stats(replies);
        let SpaceStats {
            keys, expiring_keys, memory_bytes: used, blocked_clients, commands, ..
        } = stats;
        let SpaceStats { hits, misses, expired_keys, evicted_keys, longest_step_us, .. } = stats;
        let sum = |field: fn(&ClientReport) -> u64| reports.iter().map(field).sum::<u64>();
        let (open, accepted) = (sum(|it| it.open), sum(|it| it.accepted));
        let (input, output) = (sum(|it| it.input_bytes), sum(|it| it.output_bytes));
        let (version, mode, port) =
            (env!("CARGO_PKG_VERSION"), self.mode(), self.core.addresses()[1].port());
        let (uptime, most) = (self.core.uptime().as_secs(), self.core.connections_max());
        let (peak, limit, policy) =
            (peak.max(used), config.memory_bytes, server::policy(config.evict));
        let [used_human, peak_human, limit_human] = [used, peak, limit].map(human_bytes);
        let (days, database) = (uptime / 86_400, config.database.unwrap_or(0));
        let server = format!(
            "redis_version:{REDIS_VERSION} pyralog_version:{version} redis_mode:{mode} os:Linux arch_bits:64 \
             tcp_port:{port} uptime_in_seconds:{uptime} uptime_in_days:{days}"
        );
        let memory = format!(
            "used_memory:{used} used_memory_human:{used_human} used_memory_peak:{peak} \
             used_memory_peak_human:{peak_human} maxmemory:{limit} maxmemory_human:{limit_human} \
             maxmemory_policy:{policy} mem_allocator:libc"
        );
        let counters = format!(
            "total_connections_received:{accepted} total_commands_processed:{commands} total_net_input_bytes:{input} \
             total_net_output_bytes:{output} expired_keys:{expired_keys} evicted_keys:{evicted_keys} \
             keyspace_hits:{hits} keyspace_misses:{misses} pubsub_channels:{channels} pubsub_patterns:{patterns} \
             longest_step_us:{longest_step_us}"
        );
        let keyspace = format!("db{database}:keys={keys},expires={expiring_keys},avg_ttl=0");
        [
            ("Server", server),
            (
                "Clients",
                format!(
                    "connected_clients:{open} maxclients:{most} blocked_clients:{blocked_clients}"
                ),
            ),
            ("Memory", memory),
            // Clients wait for `loading:0` before they send commands, but commands are accepted during a reload.
            (
                "Persistence",
                "loading:0 rdb_bgsave_in_progress:0 aof_rewrite_in_progress:0".to_owned(),
            ),
            ("Stats", counters),
            ("Replication", "role:master connected_slaves:0 master_repl_offset:0".to_owned()),
            ("Cluster", format!("cluster_enabled:{}", u8::from(self.core.is_cluster()))),
            ("Keyspace", if keys > 0 { keyspace } else { String::new() }),
        ]
    }
}

/// Formats a size as Redis does, such as `1.50M`.
fn human_bytes(bytes: u64) -> String {
    let power = bytes.max(1).ilog(1024).min(4);
    if power == 0 {
        return format!("{bytes}B");
    }
    let hundredths = ((u128::from(bytes) * 200) >> (10 * power)).div_ceil(2);
    format!(
        "{}.{:02}{}",
        hundredths / 100,
        hundredths % 100,
        ["K", "M", "G", "T"][power as usize - 1]
    )
}
