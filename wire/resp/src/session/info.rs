//! `INFO`, which reports on the node's connections and on the selected key-value space.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::time::Duration;

use pyralog_formats::durability::Durability;
use pyralog_kv::arguments::{Args, integer, lower};
use pyralog_kv::commands::{CommandResult, config, server};
use pyralog_wire::message::{SpaceConfig, SpaceInfo, SpaceStats};
use pyralog_wire::resp::Reply;
use pyralog_wire::rights::Permission;

use super::RedisConnection;
use super::introspection::REDIS_VERSION;
use super::registry::{ClientQuery, ClientReport};
use super::requests::Authority;

/// The title of a section, and its fields as `name:value`, separated by spaces.
type Section = (&'static str, String);

/// The resources that the server's process uses, for all protocols together.
#[derive(Clone, Copy, Debug)]
pub struct ServerProcess {
    /// The process id.
    pub id: u32,
    /// The CPU time outside the kernel.
    pub user_time: Duration,
    /// The CPU time in the kernel.
    pub system_time: Duration,
    /// The resident memory.
    pub resident_bytes: u64,
    /// The memory of the host.
    pub host_bytes: u64,
}

impl ServerProcess {
    /// Returns the fields of the section `title`, each after a space.
    fn fields(&self, title: &str) -> String {
        let Self { id, user_time, system_time, resident_bytes, host_bytes } = *self;
        let [user, system] = [user_time, system_time].map(|it| it.as_secs_f64());
        let [resident, host] = [resident_bytes, host_bytes].map(human_bytes);
        match title {
            "Server" => format!(" process_id:{id}"),
            "Memory" => format!(
                " used_memory_rss:{resident_bytes} used_memory_rss_human:{resident} total_system_memory:{host_bytes} \
                 total_system_memory_human:{host}"
            ),
            "CPU" => format!(" used_cpu_sys:{system:.6} used_cpu_user:{user:.6}"),
            _ => String::new(),
        }
    }
}

/// The statistics of a key-value space's commands: the numbers of each field, summed over the partitions.
#[derive(Default)]
struct Activity(BTreeMap<String, [u64; 4]>);

impl Activity {
    fn add(&mut self, reply: Reply) {
        let Reply::List(rows) = reply else { return };
        for row in rows {
            let Reply::List(row) = row else { continue };
            let [Reply::Bytes(name), numbers @ ..] = &row[..] else { continue };
            let sums = self.0.entry(String::from_utf8_lossy(name).into_owned()).or_default();
            for (sum, number) in sums.iter_mut().zip(numbers) {
                *sum += if let Reply::Integer(number) = number { number.unsigned_abs() } else { 0 };
            }
        }
    }

    /// Returns the fields of the section `title`, each after a space.
    fn fields(&self, title: &str) -> String {
        let field = |(name, [count, time, rejected, failed]): (&String, &[u64; 4])| {
            let (section, value) = match name.split('_').next()? {
                "cmdstat" => {
                    let mean = 100 * time / count.max(&1);
                    let mean = format!("{}.{:02}", mean / 100, mean % 100);
                    let errors = format!("rejected_calls={rejected},failed_calls={failed}");
                    (
                        "Commandstats",
                        format!("calls={count},usec={time},usec_per_call={mean},{errors}"),
                    )
                }
                "errorstat" => ("Errorstats", format!("count={count}")),
                "used" | "number" => ("Memory", count.to_string()),
                _ => ("Stats", count.to_string()),
            };
            (section == title).then(|| format!(" {name}:{value}"))
        };
        self.0.iter().filter_map(field).collect()
    }
}

fn total(replies: &[Reply]) -> SpaceStats {
    let mut stats = SpaceStats::default();
    for reply in replies {
        stats.add(reply);
    }
    stats
}

fn keyspace_field(database: u16, SpaceStats { keys, expiring_keys, .. }: SpaceStats) -> String {
    if keys == 0 {
        String::new()
    } else {
        format!(" db{database}:keys={keys},expires={expiring_keys},avg_ttl=0")
    }
}

impl RedisConnection {
    /// Executes `INFO`. `wanted` lists the sections, or is empty for all of them.
    pub(super) async fn info(&mut self, wanted: Args<'_>) -> CommandResult {
        let replies = self.query_all_partitions(&[b"stats"]).await?;
        let reports = self.core.query_clients(ClientQuery::Count).await?;
        let has = |name: &str| wanted.iter().any(|word| word.eq_ignore_ascii_case(name.as_bytes()));
        let wants_all = wanted.iter().any(|word| matches!(&*lower(word), b"all" | b"everything"));
        let wants = |title: &str| {
            wants_all
                || has(title)
                || (wanted.is_empty() || has("default")) && title != "Commandstats"
        };
        let (space, mut activity) =
            (self.space.clone().map(|(space, _)| space), Activity::default());
        let mut config = space.as_ref().map_or_default(|it| it.config);
        let mut policy = config::policy(config.evict).to_owned();
        if space.is_some() {
            self.query_all_partitions(&[b"activity"])
                .await?
                .into_iter()
                .for_each(|it| activity.add(it));
            if let Reply::List(all) = self.ask(0, &[b"config", b"get", b"maxmemory*"]).await?
                && let [_, Reply::Bytes(limit), _, Reply::Bytes(name)] = &all[..]
            {
                config.memory_bytes = integer(limit)?.unsigned_abs();
                policy = String::from_utf8_lossy(name).into_owned();
            }
        }
        let process = self.core.process();
        let mut text = String::new();
        for (title, mut fields) in self.sections((config, &policy), &replies, &reports) {
            if !wants(title) {
                continue;
            }
            fields += &activity.fields(title);
            fields.extend(process.map(|it| it.fields(title)));
            if title == "Keyspace"
                && let Some(space) = &space
            {
                fields += &self.other_databases(space).await;
            }
            let gap = if text.is_empty() { "" } else { "\r\n" };
            write!(text, "{gap}# {title}\r\n").expect("writing to a String cannot fail");
            text.extend(fields.split_whitespace().flat_map(|field| [field, "\r\n"]));
        }
        self.out.verbatim(&text);
        Ok(())
    }

    /// Returns the keyspace fields of the other databases that the client may read. An unavailable one is omitted.
    async fn other_databases(&self, own: &SpaceInfo) -> String {
        let mut fields = String::new();
        let is_listed = |it: &&SpaceInfo| {
            own.config.database.is_some() && it.log != own.log && self.may(Permission::Read, it)
        };
        for space in self.core.databases().iter().filter(is_listed) {
            let mut replies = Vec::new();
            for partition in 0..space.partitions {
                let target = self.target(space, partition, Authority::Server);
                replies.extend(target.ask(&*self.core, &[b"stats"]).await);
            }
            if replies.len() == space.partitions as usize {
                fields += &keyspace_field(space.config.database.unwrap_or(0), total(&replies));
            }
        }
        fields
    }

    /// Builds all sections from the partitions' replies to `STATS` and the cores' reports.
    fn sections(
        &self,
        (config, policy): (SpaceConfig, &str),
        replies: &[Reply],
        reports: &[ClientReport],
    ) -> [Section; 11] {
        let stats = total(replies);
        let [peak, channels, patterns] = server::extra_stats(replies);
        let SpaceStats { memory_bytes: used, blocked_clients, commands, .. } = stats;
        let SpaceStats { hits, misses, expired_keys, evicted_keys, longest_step_us, .. } = stats;
        let sum = |field: fn(&ClientReport) -> u64| reports.iter().map(field).sum::<u64>();
        let (open, accepted) = (sum(|it| it.open), sum(|it| it.accepted));
        let (input, output) = (sum(|it| it.input_bytes), sum(|it| it.output_bytes));
        let (version, mode, port) =
            (env!("CARGO_PKG_VERSION"), self.mode(), self.core.addresses()[1].port());
        let (uptime, most) = (self.core.uptime().as_secs(), self.core.connections_max());
        let (peak, limit, tracking) = (peak.max(used), config.memory_bytes, sum(|it| it.tracking));
        let [used_human, peak_human, limit_human] = [used, peak, limit].map(human_bytes);
        let (days, database) = (uptime / 86_400, config.database.unwrap_or(0));
        let is_durable =
            self.space.as_ref().is_some_and(|(it, _)| it.durability > Durability::Memory);
        let is_durable = u8::from(is_durable);
        let refused = sum(|it| it.refused);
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
             rejected_connections:{refused} migrate_cached_sockets:0 longest_step_us:{longest_step_us}"
        );
        let clients = format!(
            "connected_clients:{open} maxclients:{most} blocked_clients:{blocked_clients} tracking_clients:{tracking}"
        );
        [
            ("Server", server),
            ("Clients", clients),
            ("Memory", memory),
            // Clients wait for `loading:0` before they send commands, but commands are accepted during a reload.
            (
                "Persistence",
                format!(
                    "loading:0 rdb_bgsave_in_progress:0 aof_enabled:{is_durable} aof_rewrite_in_progress:0"
                ),
            ),
            ("Stats", counters),
            ("Replication", "role:master connected_slaves:0 master_repl_offset:0".to_owned()),
            ("CPU", String::new()),
            ("Commandstats", String::new()),
            ("Errorstats", String::new()),
            ("Cluster", format!("cluster_enabled:{}", u8::from(self.core.is_cluster_enabled()))),
            ("Keyspace", keyspace_field(database, stats)),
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
