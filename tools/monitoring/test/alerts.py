"""Makes each alert fire with promtool, and checks that it stays quiet on similar but healthy series."""

import subprocess
import tempfile
from pathlib import Path
from typing import Any

import yaml

RULES = Path(__file__).parents[1] / "alerts.yml"
MANUAL = Path(__file__).parents[3] / "docs/operate/monitoring.md"
ZERO, ONE, RISING, STEP, BLIP = "0x120", "1x120", "0+1x120", "0x100 1x20", "0x119 1"

# For each alert, its series with one sample a minute for two hours: first in a fault, and then in good health.
CASES = {
    "ProcessDown": {"up": (ZERO, "1x119 0")},
    "NodeUnreachable": {'pyralog_cluster_nodes{reached="no"}': (ONE, BLIP)},
    "PartitionsWithoutLeader": {'pyralog_replicas{role="no_leader"}': (ONE, BLIP)},
    "ReplicasLagging": {"pyralog_replicas_missing_records": ("0+6000x120", "900000-6000x120")},
    "SlowAppends": {
        'pyralog_write_latency_seconds_bucket{le="0.1"}': ("0+90x120", "0+100x120"),
        'pyralog_write_latency_seconds_bucket{le="1.0"}': ("0+100x120", "0+100x120"),
        'pyralog_write_latency_seconds_bucket{le="+Inf"}': ("0+100x120", "0+100x120"),
    },
    "Overloaded": {'pyralog_request_failures_total{code="Busy"}': ("0+600x120", RISING)},
    "CertificateExpiring": {"pyralog_tls_certificate_expiry_seconds": ("1000000x120", "2000000x120")},
    "ClockJumped": {"pyralog_clock_astray_seconds": ("-30x120", ZERO)},
    "PartitionsFailed": {"pyralog_failed_partitions": (BLIP, ZERO)},
    "DiskFull": {"pyralog_partitions_without_space": (BLIP, ZERO)},
    "Corruption": {"pyralog_damaged_ranges": (ZERO, ZERO), "pyralog_scrub_damaged_records_total": (STEP, ONE)},
    "ReplicasDiffer": {"pyralog_replicas_differing_records_total": (STEP, ONE)},
    "ProofsStopped": {"pyralog_tree_faults": (ONE, BLIP)},
    "HousekeepingStalled": {"pyralog_housekeeping_rounds_total": (ONE, RISING)},
    "TieringLagging": {"pyralog_tier_lag_segments": (ONE, ONE), "pyralog_tier_uploads_total": (ONE, RISING)},
    "CompactionLagging": {
        "pyralog_compaction_dirty_bytes": ("9000000000x120", "4000000000x120"),
        "pyralog_compaction_bytes": ("10000000000x120", "10000000000x120"),
    },
    "AuditRecordsLost": {"pyralog_audit_records_lost_total": (STEP, ONE)},
    "ConsumerLagGrowing": {'pyralog_consumer_group_lag_records{group="g",log="l"}': ("0+1000x120", "900000-1000x120")},
    "ShareRecordsAbandoned": {"pyralog_share_records_given_up_total": (STEP, ONE)},
    "QueriesWaiting": {'pyralog_query_statements{state="waiting"}': (ONE, BLIP)},
}


def scenario(alert: str, is_healthy: bool) -> dict[str, Any]:
    inputs = []
    for selector, values in CASES[alert].items():
        name, _, labels = selector.rstrip("}").partition("{")
        inputs.append({"series": f'{name}{{job="pyralog",instance="a",{labels}}}', "values": values[is_healthy]})
    firing = [] if is_healthy else [{"labels": f'{{alertname="Pyralog{alert}"}}', "value": 1}]
    check = {"expr": 'count by (alertname) (ALERTS{alertstate="firing"})', "eval_time": "120m", "exp_samples": firing}
    return {
        "name": f"{alert}, healthy: {is_healthy}",
        "interval": "1m",
        "input_series": inputs,
        "promql_expr_test": [check],
    }


if __name__ == "__main__":
    names = [rule["alert"] for group in yaml.safe_load(RULES.read_text())["groups"] for rule in group["rules"]]
    assert names == [f"Pyralog{alert}" for alert in CASES], "each alert needs a case"
    entries = [line.split("`")[1] for line in MANUAL.read_text().splitlines() if line.startswith("| `Pyralog")]
    assert entries == names, "each alert needs a runbook entry"
    tests = [scenario(alert, is_healthy) for alert in CASES for is_healthy in (False, True)]
    with tempfile.NamedTemporaryFile("w") as file:
        yaml.safe_dump({"rule_files": [str(RULES.resolve())], "evaluation_interval": "1m", "tests": tests}, file)
        subprocess.run(["promtool", "test", "rules", file.name], check=True)
    print("alerts: ok")
