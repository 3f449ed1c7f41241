"""Suites for the server: its Kafka, Redis and HTTP interfaces, and replication."""

from functools import cache
from pathlib import Path

from ..commands import ROOT, TaskError, Word, debug_program, files, output, quoted, run
from ..installs import TOOLS, Python, installed, jars, node, python, require, unpacked
from ..registry import task
from .script import Scripts

KAFKA = ROOT / "wire/kafka/test"
REPLICATION_MODES = ["direct", "chain", "copysets", "coordinator"]


@cache
def kafka_tools() -> Python:
    clients = "aiokafka[lz4,snappy,zstd]==0.15.0 confluent-kafka[avro,json,protobuf,schemaregistry]==2.16.2"
    tools = python("kafka", f"{clients} pytest==9.2.0")
    tools.check_types(KAFKA)
    jars(tools.home / "jars", "wire/kafka/test/pom.xml")
    return tools


def java_client(name: str) -> str:
    """Compiles one of the Java programs, and returns its command line."""
    home = kafka_tools().home
    javac = "javac", "-Xlint:all", "-Werror", "-proc:none"
    run(*javac, "-cp", home / "jars/*", "-d", home / "java", *KAFKA.glob("*.java"))
    options = "-XX:TieredStopAtLevel=1", "-Dorg.slf4j.simpleLogger.defaultLogLevel=error"
    return quoted("java", *options, "-cp", f"{home}/java:{home}/jars/*", name)


def typed_node(directory: Path, source: str) -> Path:
    run(node(directory, source) / "node_modules/.bin/tsc", cwd=directory)
    return directory


kafka = Scripts("kafka", "wire/kafka/test", kafka_tools)
kafka.add("differential", "Sends the same requests to Apache Kafka and Pyralog, in every advertised version.")
kafka.add("mixed", "Runs a Kafka consumer and `pyralog consume --split` in one consumer group.")
kafka.add("accounts", "Tests logins and ACLs with librdkafka.")
kafka.add("failover", "Kills and pauses three nodes under librdkafka's producers and consumers.")
kafka.add("racks", "Checks that librdkafka fetches from the follower in its rack.")
kafka.add("configs", "Checks that topic configs hold in a cluster, after restarts and after a restore.")
kafka.add("migration", "Migrates from Apache Kafka with TLS and each SASL mechanism.")
kafka.add("reassignments", "Moves replicas and leaders with Kafka's own tools.")
kafka.add("suites", "[AIOKAFKA_CHECKOUT] Runs the test suites of kafka-python and aiokafka.")


@task("kafka.clients", gate="")
def kafka_clients() -> None:
    """Tests codecs, groups, transactions and administration with kcat and libraries in four languages."""
    require("kcat")
    tools = kafka_tools()
    run("go", "-C", KAFKA, "vet", ".")
    run("go", "-C", KAFKA, "build", "-o", tools.home / "franz-go", ".")
    javascript = typed_node(tools.home / "node", "wire/kafka/test") / "client.js"
    others = [quoted("python", KAFKA / "aio.py"), quoted(KAFKA / "kcat"), quoted(tools.home / "franz-go")]
    others += [quoted("node", javascript), java_client("Client"), java_client("Work")]
    tools.run(KAFKA / "clients.py", debug_program(), *others)


@task("kafka.ecosystem")
def kafka_ecosystem() -> None:
    """Runs Kafka Streams, Kafka Connect and Kafka's command-line tools."""
    tools = kafka_tools()
    jars(tools.home / "connect", "wire/kafka/test/connect.xml")
    scripts = [quoted(KAFKA / name) for name in ("connect", "tools")]
    tools.run(KAFKA / "clients.py", debug_program(), java_client("Streams"), *scripts)


@task("kafka.memory", gate="")
def kafka_memory() -> None:
    """Runs librdkafka, Kafka Streams and Kafka Connect against a memory-only server."""
    tools = kafka_tools()
    jars(tools.home / "connect", "wire/kafka/test/connect.xml")
    clients = java_client("Streams"), quoted(KAFKA / "connect")
    tools.run(KAFKA / "clients.py", debug_program(), *clients, env={"MEMORY_ONLY": "1"})


@task("kafka.quickstarts")
def kafka_quickstarts() -> None:
    """Compares the output of the manual's quick starts with their pages."""
    tools = kafka_tools()
    node(tools.home / "node", "wire/kafka/test")
    tools.run(KAFKA / "quickstarts.py", debug_program(), tools.home, "python", "go", "javascript", "java")


@task("pulsar")
def pulsar() -> None:
    """Migrates topics from a real Pulsar broker, whose download has 330 MB."""
    clients = "confluent-kafka==2.16.2 pulsar-client==3.13.0"
    tools = python("pulsar", f"{clients} pyyaml==6.0.5 types-pyyaml==6.0.12.20261230")
    tools.check_types("--ignore-missing-imports", "wire/kafka/pulsar")
    broker = jars(tools.home / "jars", "wire/kafka/pulsar/pom.xml")
    tools.run("wire/kafka/pulsar/migration.py", debug_program(), env={"PULSAR_JARS": broker})


@cache
def redis_tools() -> Python:
    require("redis-server", "redis-cli")
    tools = python("redis", "redis==8.2.1")
    tools.check_types(*files("wire/resp/test/*.py", "perf/kv/*.py"))
    return tools


redis = Scripts("redis", "wire/resp/test", redis_tools)
redis.add("compare", "Compares the replies to many commands with those of redis-server.", gate="")
redis.add("clients", "Tests redis-cli, redis-benchmark and redis-py, also with TLS and a failover.")
redis.add("migration", "Migrates a running Redis and its dump file, and compares every key.")


@task("redis.node")
def redis_node() -> None:
    """Tests ioredis, node-redis with express-session, and BullMQ."""
    run("node", typed_node(TOOLS / "redis-node", "wire/resp/test") / "clients.js", debug_program())


@task("redis.suite")
def redis_suite(checkout: str = "", *units: str) -> None:
    """[CHECKOUT [UNIT...]] Runs the test suite of Redis 7.0 from Debian, or that of a Valkey 8.0.1 checkout."""
    require("tclsh")
    directory, version = TOOLS / "redis-suite", "7.0.15"

    def install() -> None:
        # apt gets its own source list and state, so that the machine's configuration stays as it is.
        (directory / "lists/partial").mkdir(parents=True)
        keyring = "/usr/share/keyrings/debian-archive-keyring.gpg"
        (directory / "list").write_text(f"deb-src [signed-by={keyring}] http://deb.debian.org/debian bookworm main\n")
        settings = "Etc::SourceList=list", "State::Lists=lists", "Cache=."
        options = [f"-oDir::{it.replace('=', f'={directory}/')}" for it in settings]
        for command in (["update"], ["source", "--download-only", "redis"]):
            run("apt-get", "-qq", "-oDir::Etc::SourceParts=-", *options, *command, cwd=directory)
        run("tar", "-xf", f"redis_{version}.orig.tar.gz", cwd=directory)

    source = checkout or installed(directory, version, install) / f"redis-{version}"
    redis_tools().run("wire/resp/test/suite.py", debug_program(), source, *units)


@cache
def http_tools() -> Python:
    telemetry = "opentelemetry-sdk==1.46.2 opentelemetry-exporter-otlp-proto-http==1.46.2"
    formats = "cramjam==2.16.0 elasticsearch==9.6.2 msgpack==1.2.4"
    tools = python("http", f"{formats} {telemetry} types-protobuf==7.37.0.20261227")
    tools.check_types("wire/http/test")
    return tools


http = Scripts("http", "wire/http/test", http_tools)
http.add("otlp", "Checks every OTLP field against OpenTelemetry's SDK and generated classes.", gate="")
http.add("retries", "Repeats requests with an idempotency key across restarts and a failover.")
http.add("connections", "Checks that idle connections and stalled uploads do not block other clients.")
http.add("public", "Writes to a public log with the manual's client, and overloads it.")


@task("http.shippers")
def http_shippers() -> None:
    """Runs the manual's recipes with syslog-ng, rsyslog and collectd, and clients of Loki and Elasticsearch."""
    groups = "syslog-ng-core syslog-ng-mod-http", "rsyslog rsyslog-kafka rsyslog-elasticsearch", "collectd-core"
    root = unpacked(TOOLS / "shippers", *groups)
    run("npm", "install", "--silent", "--ignore-scripts", "--prefix", root, "winston@3.19.0", "winston-loki@6.1.7")
    http_tools().run("wire/http/test/shippers.py", debug_program(), root)


@cache
def porcupine() -> tuple[Word, ...]:
    judge = TOOLS / "replication-judge"
    run("go", "-C", "replication/judge", "vet", ".")
    run("go", "-C", "replication/judge", "build", "-o", judge, ".")
    return judge, "-program", debug_program()


@task("cluster.history", gate="direct")
def cluster_history(*modes: str) -> None:
    """[MODE...] Checks with Porcupine that a short history is linearizable while nodes are killed and suspended."""
    for mode in modes or REPLICATION_MODES:
        run(*porcupine(), "-faults", "4", "-log", f"--replication {mode}")


@task("cluster.quorums")
def cluster_quorums() -> None:
    """Checks longer histories with other quorums and five nodes, and one history that must fail."""
    for mode in REPLICATION_MODES:
        log = f"--replication {mode}"
        run(*porcupine(), "-faults", "20", "-seed", "2", "-log", log)
        run(*porcupine(), "-faults", "10", "-seed", "3", "-log", f"{log} --replicas 3 --preset all")
        run(*porcupine(), "-faults", "20", "-seed", "4", "-nodes", "5", "-log", f"{log} --replicas 5")
    # Eventual reads are often stale, so this shows that the check can fail.
    stale = quoted(*porcupine(), "-levels", "eventual", "-faults", "30")
    if "is not linearizable" not in output("sh", "-c", f"{stale} 2>&1 || true"):
        raise TaskError("Porcupine accepted eventual reads as linearizable")
