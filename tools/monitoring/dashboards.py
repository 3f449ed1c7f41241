"""Writes the Grafana dashboards to a directory: `python dashboards.py dashboards`."""

import sys
from dataclasses import dataclass
from pathlib import Path

from grafana_foundation_sdk.builders import dashboard, prometheus, timeseries
from grafana_foundation_sdk.cog.encoder import JSONEncoder
from grafana_foundation_sdk.models.dashboard import DashboardLinkType, DataSourceRef, VariableRefresh

SOURCE = DataSourceRef(type_val="prometheus", uid="${source}")


@dataclass(frozen=True)
class Panel:
    """One graph. Its query has one series for each value of the labels in `by`."""

    title: str
    unit: str
    query: str
    by: str


def series(metric: str, matcher: str = "") -> str:
    return f'pyralog_{metric}{{job="$job", instance=~"$instance"{matcher and ", " + matcher}}}'


def gauge(title: str, unit: str, metric: str, by: str = "instance", matcher: str = "") -> Panel:
    return Panel(title, unit, f"sum by ({by}) ({series(metric, matcher)})", by)


def rate(title: str, unit: str, metric: str, by: str = "instance", matcher: str = "") -> Panel:
    return Panel(title, unit, f"sum by ({by}) (rate({series(metric, matcher)}[$__rate_interval]))", by)


def latency(title: str, metric: str, quantile: float, by: str = "instance") -> Panel:
    buckets = rate(title, "s", f"{metric}_seconds_bucket", f"{by}, le").query
    return Panel(title, "s", f"histogram_quantile({quantile}, {buckets})", by)


def top(panel: Panel) -> Panel:
    return Panel(f"{panel.title}, top 10", panel.unit, f"topk(10, {panel.query})", panel.by)


# Each dashboard has a metric that identifies its jobs, and its panels.
DASHBOARDS = {
    "cluster": (
        "pyralog_build_info",
        [
            rate("Records appended", "cps", "records_written_total"),
            rate("Bytes appended", "Bps", "write_bytes_total"),
            latency("Append latency, median", "write_latency", 0.5),
            latency("Append latency, p99", "write_latency", 0.99),
            rate("Requests", "reqps", "request_duration_seconds_count", "api"),
            rate("Failed requests", "reqps", "request_failures_total", "code"),
            gauge("Unreachable nodes", "short", "cluster_nodes", matcher='reached="no"'),
            gauge("Replicas without a leader", "short", "replicas", matcher='role="no_leader"'),
            gauge("Partitions led", "short", "replicas", matcher='role="leader"'),
            gauge("Records that followers lack", "short", "replicas_missing_records"),
            gauge("Partitions moving", "short", "partitions_moving"),
            gauge("Connections", "short", "connections"),
            gauge("Buffer memory", "bytes", "memory_used_bytes"),
            gauge("Uptime", "s", "uptime_seconds"),
        ],
    ),
    "storage": (
        "pyralog_build_info",
        [
            gauge("Bytes on disk", "bytes", "storage_bytes", matcher='tier="local"'),
            top(gauge("Bytes by log", "bytes", "partition_bytes", "log")),
            rate("Disk writes", "Bps", "wal_bytes_total"),
            latency("Synced write latency, p99", "fsync_duration", 0.99),
            rate("Bytes removed by retention", "Bps", "retention_bytes_total"),
            gauge("Bytes that await compaction", "bytes", "compaction_dirty_bytes"),
            gauge("Bytes in the object store", "bytes", "storage_bytes", matcher='tier="store"'),
            gauge("Bytes that await upload", "bytes", "tier_lag_bytes"),
            rate("Object store errors", "cps", "tier_errors_total"),
            gauge("Records that await hashing", "short", "tree_lag_records"),
            gauge("Corrupt ranges", "short", "damaged_ranges"),
            gauge("Failed partitions", "short", "failed_partitions"),
            gauge("Memory of key-value spaces", "bytes", "kv_memory_bytes", "space"),
            rate("Evicted keys", "cps", "kv_evicted_keys_total", "space"),
        ],
    ),
    "consumers": (
        "pyralog_build_info",
        [
            top(gauge("Lag in records", "short", "consumer_group_lag_records", "group, log")),
            rate("Bytes read", "Bps", "read_bytes_total"),
            rate("Fetches", "reqps", "reads_total"),
            latency("Fetch latency without waiting, p99", "read_latency", 0.99),
            gauge("Responses that await slow readers", "bytes", "fetched_bytes"),
            rate("Bytes read from the object store", "Bps", "tier_downloaded_bytes_total"),
            rate("Records that share groups abandoned", "cps", "share_records_given_up_total"),
            rate("Requests throttled by quotas", "reqps", "quota_waits_total"),
        ],
    ),
    "queries": (
        "pyralog_query_websockets",
        [
            rate("Statements", "reqps", "query_duration_seconds_count", "class"),
            rate("Unsuccessful statements", "reqps", "query_duration_seconds_count", "outcome", 'outcome!="ok"'),
            latency("Duration, median", "query_duration", 0.5, "class"),
            latency("Duration, p99", "query_duration", 0.99, "class"),
            gauge("Running statements", "short", "query_statements", matcher='state="running"'),
            gauge("Waiting statements", "short", "query_statements", matcher='state="waiting"'),
            rate("Seconds of execution per second", "short", "query_duration_seconds_sum"),
            gauge("WebSocket connections", "short", "query_websockets"),
        ],
    ),
}


def variable(label: str, selector: str) -> dashboard.QueryVariable:
    values = f"label_values({selector}, {label})"
    return (
        dashboard.QueryVariable(label).datasource(SOURCE).query(values).refresh(VariableRefresh.ON_TIME_RANGE_CHANGED)
    )


def build(name: str, marker: str, panels: list[Panel]) -> str:
    others = dashboard.DashboardLink("Pyralog").type(DashboardLinkType.DASHBOARDS).tags(["pyralog"]).keep_time(True)
    builder = dashboard.Dashboard(f"Pyralog {name}").uid(f"pyralog-{name}").tags(["pyralog"]).link(others)
    builder.refresh("30s").time("now-1h", "now")
    builder.with_variable(dashboard.DatasourceVariable("source").type("prometheus"))
    builder.with_variable(variable("job", marker))
    builder.with_variable(variable("instance", f'{marker}{{job="$job"}}').multi(True).include_all(True).all_value(".*"))
    for number, panel in enumerate(panels, 1):
        legend = " ".join("{{" + label + "}}" for label in panel.by.split(", "))
        query = prometheus.Dataquery().expr(panel.query).legend_format(legend).ref_id("A")
        graph = timeseries.Panel().id(number).title(panel.title).unit(panel.unit).min(0).span(12).height(8)
        builder.with_panel(graph.datasource(SOURCE).with_target(query))
    return JSONEncoder(sort_keys=True, indent=1).encode(builder.build()) + "\n"


if __name__ == "__main__":
    for title, (job_metric, graphs) in DASHBOARDS.items():
        (Path(sys.argv[1]) / f"{title}.json").write_text(build(title, job_metric, graphs))
