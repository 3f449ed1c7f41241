"""Runs the test suites of kafka-python and aiokafka against Pyralog or Apache Kafka. It takes about ten minutes.

Usage: suites.py PROGRAM [AIOKAFKA_CHECKOUT]. PROGRAM is a `pyralog` binary, or the word `kafka`.
kafka-python's tests come from its source distribution on PyPI. aiokafka's source distribution has no tests, so they
are taken from a checkout of its tag v0.14.0, if one is given. The script fails if a test fails that is not listed
below.
"""

import os
import shutil
import subprocess
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path
from xml.etree import ElementTree

from servers import JARS, apache_kafka, pyralog

HOME = JARS.parent / "suites"
KAFKA_PYTHON = "3.0.13"
PACKAGES = ["aiokafka[lz4,snappy,zstd]==0.14.0", f"kafka-python[crc32c,lz4,snappy,zstd]=={KAFKA_PYTHON}"]
PACKAGES += ["py==1.11.0", "pytest==9.0.2", "pytest-asyncio==1.3.0", "pytest-mock==3.15.1", "pytest-timeout==2.4.0"]

# The tests that depend on timing, and sometimes fail against Apache Kafka too.
UNRELIABLE = {"test_force_metadata_update_multiple_times", "test_describe_configs_topic", "test_kip_345_disabled"}
UNRELIABLE |= {"test_create_describe_delete_acls", "test_group", "test_kafka_consumer_unsupported_encoding"}

# The tests that fail only against Pyralog, each with the deliberate difference that makes it fail.
DIFFERENCES = {
    "test_alter_partition_reassignments": "The cluster places replicas itself.",
    "test_alter_replica_log_dirs": "A node has one data directory.",
    "test_elect_leaders": "The cluster elects leaders itself.",
    "test_describe_metadata_quorum": "The cluster has no KRaft quorum.",
    "test_create_describe_delete_acls": "An ACL must name an existing account.",
    "test_transactional_producer_offsets": "A committed offset has no leader epoch.",
    "test_consumer_transactional_abort": "The high watermark excludes open transactions.",
    "test_consumer_transactional_commit": "The high watermark excludes open transactions.",
    "test_exclude_internal_topics": "The topic __consumer_offsets does not exist.",
    "test_consumer_invalid_session_timeout": "A session timeout may be shorter than 6 s.",
    "test_sender__handler_base_do": "The test sends a request to broker 0, but broker ids start at 1.",
}


def install() -> Path:
    """Installs the clients, and returns the source directory of kafka-python."""
    source = HOME / f"kafka_python-{KAFKA_PYTHON}"
    if not source.exists():
        subprocess.run([sys.executable, "-m", "venv", HOME], check=True)
        pip = [str(HOME / "bin/pip"), "--quiet", "--disable-pip-version-check"]
        subprocess.run([*pip, "install", *PACKAGES], check=True)
        download = ["download", "--no-deps", "--no-binary", "kafka-python", f"kafka-python=={KAFKA_PYTHON}"]
        subprocess.run([*pip, *download, "--dest", HOME], check=True)
        shutil.unpack_archive(f"{source}.tar.gz", HOME)
    return source


def run(directory: Path, address: str, files: list[Path]) -> dict[str, str]:
    """Runs test files one after another, and returns the outcome of each test: passed, skipped or failed."""
    report = HOME / "reports" / directory.parent.name / f"{files[0].stem}.xml"
    kafka = {"KAFKA_URI": f"kafka://{address}", "KAFKA_VERSION": "4.3.0", "KAFKA_ROOT": str(directory)}
    command = [f"{HOME}/bin/python", "-m", "pytest", "--timeout=150", "--tb=native", f"--junitxml={report}"]
    command += map(str, files)
    # The tests of TLS start their own Kafka, or need the certificates in aiokafka's Docker image.
    result = subprocess.run([*command, "-k", "not ssl"], cwd=directory, env=os.environ | kafka, capture_output=True)
    assert result.returncode in (0, 1), result.stdout.decode() + result.stderr.decode()
    outcomes = {}
    for case in ElementTree.parse(report).iter("testcase"):
        tags = {child.tag for child in case}
        outcome = "failed" if tags & {"failure", "error"} else "skipped" if "skipped" in tags else "passed"
        outcomes[f"{case.get('classname')}::{case.get('name')}"] = outcome
    return outcomes


def run_suite(program: str, directory: Path, files: list[Path]) -> dict[str, str]:
    """Runs the files against a new server. The slowest files mostly wait for timeouts, so they run concurrently."""
    slow = [it for it in files if it.stem in ("test_consumer", "test_consumer_integration", "test_coordinator")]
    lanes = [[it for it in files if it not in slow], *([it] for it in slow)]
    partitions = 2 if directory.name == "aiokafka" else 4  # as in the suites' own fixtures
    with ExitStack() as stack:
        if program == "kafka":
            address, _ = stack.enter_context(apache_kafka(directory, partitions, node=0))
        else:
            address = stack.enter_context(pyralog(program, directory, partitions))
        results = stack.enter_context(ThreadPoolExecutor()).map(lambda it: run(directory, address, it), lanes)
        return {name: outcome for result in results for name, outcome in result.items()}


def main(program: str, aiokafka: str | None = None) -> None:
    source, suites = install(), {}
    with tempfile.TemporaryDirectory() as temporary:
        root = Path(temporary)
        tests = shutil.copytree(source / "test", root / "kafka-python/test")
        # The source distribution lacks these modules. Only the tests that start their own Kafka use the second.
        (tests / "__init__.py").touch()
        (tests / "service.py").write_text("ExternalService = SpawnedService = slice\n")
        suites["kafka-python"] = sorted(tests.glob("integration/test_*.py"))
        if aiokafka:
            tests = shutil.copytree(Path(aiokafka, "tests"), root / "aiokafka/tests")
            shutil.copy(Path(__file__).with_name("aiokafka_fixtures.py"), tests / "conftest.py")
            # The SASL tests configure Kafka and Kerberos through Docker.
            files = [it for it in tests.glob("test_*.py") if it.name != "test_sasl.py"]
            suites["aiokafka"] = sorted(it for it in files if "KafkaIntegrationTestCase" in it.read_text())
        surprises = []
        expected = UNRELIABLE | (set() if program == "kafka" else set(DIFFERENCES))
        for suite, files in suites.items():
            outcomes = run_suite(program, root / suite, files)
            counts = [f"{list(outcomes.values()).count(it)} {it}" for it in ["passed", "failed", "skipped"]]
            print(f"{suite}: {', '.join(counts)}", flush=True)
            failed = {name.partition("::")[2] for name, outcome in outcomes.items() if outcome == "failed"}
            surprises += [f"{name} failed" for name in sorted(failed - expected)]
    if surprises:
        sys.exit("\n".join([*surprises, f"see the reports in {HOME}/reports/{root.name}"]))


if __name__ == "__main__":
    main(sys.argv[1] if sys.argv[1] == "kafka" else str(Path(sys.argv[1]).resolve()), *sys.argv[2:])
