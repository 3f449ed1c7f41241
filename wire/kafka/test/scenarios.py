"""The requests that `differential.py` sends to both servers. A request has the fields of all its versions."""

import base64
import hashlib
import hmac
import itertools
import time
from collections.abc import Iterator
from typing import Any

from aiokafka.record.default_records import DefaultRecordBatchBuilder  # type: ignore[import-untyped]
from protocol import NAMES, Connection, Message
from servers import PASSWORD, USER

TOPIC, BROKER, GROUP = 2, 4, 32
SET, DELETE, APPEND, SUBTRACT = range(4)
TIME = 1_700_000_000_000
UNKNOWN_ID = b"\7" * 16
# The error codes after which a client retries, such as COORDINATOR_LOAD_IN_PROGRESS.
TRANSIENT = {5, 6, 14, 15, 16, 51}


def leaves(value: object, path: str = "") -> Iterator[tuple[str, object]]:
    if isinstance(value, dict):
        for name, field in value.items():
            yield from leaves(field, f"{path}.{name}")
    elif isinstance(value, list):
        for element in value:
            yield from leaves(element, path)
    else:
        yield path, value


def error_codes(response: Message) -> set[object]:
    return {value for path, value in leaves(response) if path.endswith("ErrorCode")} - {0}


def batch(*values: bytes, times: tuple[int, ...] = (), codec: int = 0, producer: Message | None = None) -> bytes:
    sender = (producer["ProducerId"], producer["ProducerEpoch"], 0) if producer else (-1, -1, -1)
    builder = DefaultRecordBatchBuilder(2, codec, "TransactionalId" in (producer or {}), *sender, 1 << 30)
    for offset, value in enumerate(values):
        builder.append(offset, times[offset] if times else TIME, b"key", value, [("header", b"1")])
    return bytes(builder.build())


class Run:
    """One pass over the scenarios on one server. Pass n uses the nth version of each API, or its newest."""

    def __init__(self, address: str, versions: dict[str, range], number: int) -> None:
        self.connection, self.versions, self.number = Connection(address), versions, number
        self.responses: dict[str, Message] = {}
        self.ids: dict[str, bytes] = {}
        self.barriers = itertools.count()

    def version(self, api: str) -> int:
        number = self.number - (api == "SaslAuthenticate")  # Pass 0 has no SaslAuthenticate requests.
        return self.versions[api][min(number, len(self.versions[api]) - 1)]

    def call(self, api: str, label: str = "", **request: object) -> Message:
        """Sends a request. The response is compared if the request has a label."""
        deadline = time.monotonic() + 60
        while error_codes(response := self.connection.call(api, self.version(api), request)) & TRANSIENT:
            assert time.monotonic() < deadline, response
            time.sleep(0.02)
        if label:
            self.responses[f"{api} v{self.version(api)} ({label})"] = response
        return response

    def name(self, name: str) -> str:
        return f"{name}-{self.number}"

    def topic(self, name: str, **fields: object) -> Message:
        """Identifies a topic in every way that a message may use."""
        names = dict.fromkeys(["Name", "Topic", "TopicName"], self.name(name))
        return {**names, "TopicId": self.ids.get(name, UNKNOWN_ID), **fields}

    def create(self, name: str, configs: str = "", label: str = "", **fields: Any) -> None:  # noqa: ANN401
        pairs = [dict(zip(["Name", "Value"], it.split("="), strict=True)) for it in configs.split()]
        topic = self.topic(name, **{"NumPartitions": 2, "ReplicationFactor": 1, "Configs": pairs, **fields})
        response = self.call("CreateTopics", label, Topics=[topic], timeoutMs=30_000, **fields)
        deadline = time.monotonic() + 60
        while not error_codes(response) and "validateOnly" not in fields:
            [found] = self.connection.call("Metadata", 12, {"Topics": [{"Name": self.name(name)}]})["Topics"]
            self.ids[name] = found["TopicId"]
            ends = [{"PartitionIndex": it["PartitionIndex"], "Timestamp": -1} for it in found["Partitions"]]
            if ends and not error_codes(self.call("ListOffsets", ReplicaId=-1, Topics=[{**topic, "Partitions": ends}])):
                return
            assert time.monotonic() < deadline, found

    def settle(self) -> None:
        """Waits until Kafka's broker has applied the changes that its controller has acknowledged."""
        self.create(f"barrier{next(self.barriers)}", NumPartitions=1)

    def produce(self, label: str, topic: str, records: bytes, partition: int = 0, **fields: object) -> None:
        data = [self.topic(topic, PartitionData=[{"Index": partition, "Records": records}])]
        self.call("Produce", label, **{"Acks": -1, "TimeoutMs": 30_000, "TopicData": data, **fields})

    def fetch(self, label: str, topic: str, offsets: list[int], limit: int = 1 << 20, **fields: object) -> None:
        partitions = [{"Partition": at, "FetchOffset": it, "PartitionMaxBytes": limit} for at, it in enumerate(offsets)]
        self.call("Fetch", label, Topics=[self.topic(topic, Partitions=partitions)], **fields)

    def list_offset(self, label: str, topic: str, timestamp: int, partition: int = 0) -> None:
        topics = [self.topic(topic, Partitions=[{"PartitionIndex": partition, "Timestamp": timestamp}])]
        self.call("ListOffsets", label, ReplicaId=-1, TimeoutMs=30_000, Topics=topics)

    def alter(self, label: str, topic: str, *changes: tuple[int, str], **fields: object) -> None:
        pairs = [(operation, *text.partition("=")) for operation, text in changes]
        configs = [{"ConfigOperation": operation, "Name": name, "Value": value} for operation, name, _, value in pairs]
        resource = {"ResourceType": TOPIC, "ResourceName": self.name(topic), "Configs": configs}
        self.call("IncrementalAlterConfigs", label, Resources=[resource], **fields)

    def describe(self, label: str, topic: str, names: str = "") -> None:
        resource = {"ResourceType": TOPIC, "ResourceName": self.name(topic), "ConfigurationKeys": names.split() or None}
        self.call("DescribeConfigs", label, Resources=[resource])

    def committed(self, label: str, group: str, *topics: str) -> None:
        wanted = [self.topic(it, PartitionIndexes=[0, 1]) for it in topics] or None
        if wanted or self.version("OffsetFetch") > 1:
            request = {"GroupId": self.name(group), "Topics": wanted}
            self.call("OffsetFetch", label, Groups=[request], **request)


def topics(run: Run) -> None:
    run.create("a", label="new")
    for label, is_dry in [("real", False), ("dry run", True)]:
        dry: Message = {"validateOnly": True} if is_dry else {}
        run.create("a", label=f"exists, {label}", **dry)
        run.create("a b", label=f"invalid name, {label}", **dry)
        run.create("b", label=f"no partitions, {label}", NumPartitions=0, **dry)
        run.create("b", label=f"no replicas, {label}", ReplicationFactor=0, **dry)
        run.create("b", label=f"too many replicas, {label}", ReplicationFactor=2, **dry)
        run.create("b", "colour=red", f"unknown config, {label}", **dry)
        run.create("b", "remote.storage.enable=true", f"no object store, {label}", **dry)
        for name, count in [("a", 1), ("a", 2), ("missing", 3)]:
            wanted = [run.topic(name, Count=count)]
            run.call(
                "CreatePartitions", f"{name} to {count}, {label}", Topics=wanted, TimeoutMs=9000, ValidateOnly=is_dry
            )
    run.create("b", label="dry run", validateOnly=True)
    run.create("c")
    run.call("CreatePartitions", "dry run", Topics=[run.topic("a", Count=3)], TimeoutMs=9000, ValidateOnly=True)
    run.call("CreatePartitions", "more", Topics=[run.topic("c", Count=3)], TimeoutMs=9000)
    run.settle()
    names = [{"Name": run.name(it)} for it in ["a", "c", "a b", *["b"] * (run.version("Metadata") >= 4)]]
    run.call("Metadata", "by name", Topics=names, AllowAutoTopicCreation=False, IncludeTopicAuthorizedOperations=True)
    if run.version("Metadata") >= 12:
        run.call("Metadata", "by id", Topics=[{"TopicId": it} for it in [run.ids["a"], UNKNOWN_ID]])
    names, cursor = [run.topic(it) for it in "cba"], None
    for page in range(2):
        response = run.call(
            "DescribeTopicPartitions", f"page {page}", Topics=names, ResponsePartitionLimit=3, Cursor=cursor
        )
        cursor = response["NextCursor"]
    run.call("DescribeLogDirs", "one partition", Topics=[run.topic("a", Partitions=[1])])
    for name in ["c", "missing"]:
        run.call("DeleteTopics", name, Topics=[{"Name": run.name(name)}], TopicNames=[run.name(name)], TimeoutMs=9000)
    run.settle()
    run.fetch("deleted topic", "c", [0])
    run.produce("deleted topic", "c", batch(b"x"))


def cluster(run: Run) -> None:
    run.call("ApiVersions", "ranges", ClientSoftwareName="test", ClientSoftwareVersion="1")
    if run.version("ApiVersions") >= 5:
        software = {"ClientSoftwareName": "test", "ClientSoftwareVersion": "1"}
        run.call("ApiVersions", "another cluster", ClusterId="other", NodeId=1, **software)
    run.call("DescribeCluster", "brokers", IncludeClusterAuthorizedOperations=True)
    for kind in [0, 1]:
        run.call("FindCoordinator", f"type {kind}", Key="a", KeyType=kind, CoordinatorKeys=["a", "b"])
    run.call("ListPartitionReassignments", "all")
    partitions = [{"PartitionIndex": 0, "Replicas": [1]}]
    run.call("AlterPartitionReassignments", "unknown topic", Topics=[{"Name": "none", "Partitions": partitions}])
    run.call("ElectLeaders", "unknown topic", TopicPartitions=[{"Topic": "none", "Partitions": [0]}])
    run.call("DescribeClientQuotas", "users", Components=[{"EntityType": "user", "MatchType": 2}])
    run.call("DescribeUserScramCredentials", "unknown user", Users=[{"Name": "nobody"}])
    run.call("ListConfigResources", "brokers", ResourceTypes=[BROKER])
    keys = ["auto.create.topics.enable", "broker.id", "delete.topic.enable", "num.partitions"]
    run.call(
        "DescribeConfigs",
        "broker",
        Resources=[{"ResourceType": BROKER, "ResourceName": "1", "ConfigurationKeys": keys}],
    )


def configs(run: Run) -> None:
    run.describe("defaults", "a")
    run.describe("unknown topic", "missing")
    everyday = """cleanup.policy=compact,delete compression.type=lz4 delete.retention.ms=0 file.delete.delay.ms=1
        flush.messages=1 flush.ms=0 index.interval.bytes=512 local.retention.ms=5000 max.compaction.lag.ms=86400000
        max.message.bytes=1000 min.cleanable.dirty.ratio=0.01 min.compaction.lag.ms=9 min.insync.replicas=2
        preallocate=false retention.bytes=-1 retention.ms=9223372036854775807 segment.bytes=10000000 segment.ms=1
        segment.index.bytes=1024 segment.jitter.ms=0 unclean.leader.election.enable=false"""
    run.create("everyday", everyday, "everyday configs")
    run.describe("everyday configs", "everyday", " ".join(it.split("=")[0] for it in everyday.split()))
    invalid = """retention.ms=soon retention.ms=-2 segment.bytes=1 cleanup.policy=shred compression.type=rar colour=red
        min.cleanable.dirty.ratio=2 min.insync.replicas=0 preallocate=maybe max.message.bytes=3000000000
        message.timestamp.type=Now max.compaction.lag.ms=1"""
    for config in invalid.split():
        run.alter(config, "everyday", (SET, config), ValidateOnly=run.number % 2)
    run.alter("repeated", "a", (SET, "retention.ms=1"), (SET, "retention.ms=2"))
    run.alter("append to a number", "a", (APPEND, "retention.ms=1"))
    run.alter("unknown topic", "missing", (SET, "retention.ms=1"))
    run.create("policy", "retention.ms=3600000")
    steps = [(SET, "cleanup.policy=compact"), (APPEND, "cleanup.policy=delete"), (SUBTRACT, "cleanup.policy=compact")]
    for step in [*steps, (DELETE, "cleanup.policy")] if run.number < 2 else []:
        run.alter(str(step), "policy", step)
        run.alter("dry run", "policy", (SET, "retention.ms=5"), ValidateOnly=True)
        run.settle()
        run.describe(str(step), "policy", "cleanup.policy retention.ms")
    resource = {"ResourceType": TOPIC, "ResourceName": run.name("everyday")}
    run.call("AlterConfigs", "replace", Resources=[{**resource, "Configs": [{"Name": "flush.ms", "Value": "7"}]}])
    run.settle()
    run.describe("replaced", "everyday", "cleanup.policy compression.type flush.ms segment.bytes")


def records(run: Run) -> None:
    for partition in [0, 1, 2]:
        run.produce(f"partition {partition}", "a", batch(b"x" * 500, b"y", times=(TIME, TIME + 20)), partition)
    run.produce("gzip", "a", batch(b"z" * 500, b"w", times=(TIME + 30, TIME + 10), codec=1))
    run.produce("corrupt", "a", batch(b"x")[:-1] + b"!")
    run.produce("invalid acks", "a", batch(b"x"), Acks=2)
    run.produce("unknown topic", "missing", batch(b"x"))
    producer = run.call("InitProducerId", "idempotent", TransactionTimeoutMs=9000)
    for label in ["idempotent", "retried"]:
        run.produce(label, "a", batch(b"once", producer=producer), 1)
    run.fetch("all", "a", [0, 0, 0])
    run.fetch("middle and end", "a", [3, 3])
    run.fetch("beyond the end", "a", [9])
    run.fetch("partition limit", "a", [0, 0], 100)
    run.fetch("partition limit, second partition", "a", [4, 0], 100)
    run.fetch("total limit", "a", [0, 0], MaxBytes=100)
    run.fetch("unknown topic", "missing", [0])
    for timestamp in [*range(-7, 1), TIME + 5, TIME + 25, TIME + 31]:
        run.list_offset(f"at {timestamp}", "a", timestamp)
    run.list_offset("unknown partition", "a", -1, 2)
    run.list_offset("greatest timestamp of no records", "policy", -3)
    run.call("OffsetForLeaderEpoch", "end", Topics=[run.topic("a", Partitions=[{"Partition": 0}])])
    for offset in [2, 9]:
        wanted = [run.topic("a", Partitions=[{"PartitionIndex": 0, "Offset": offset}])]
        run.call("DeleteRecords", f"before {offset}", Topics=wanted, TimeoutMs=9000)
    run.fetch("before the start", "a", [0])
    run.create("limited", "max.message.bytes=1000 message.timestamp.before.max.ms=3600000")
    now = (time.time_ns() // 1_000_000,)
    run.produce("too large", "limited", batch(b"x" * 1000, times=now))
    run.produce("small when compressed", "limited", batch(b"x" * 5000, times=now, codec=1))
    run.produce("too old", "limited", batch(b"x"))
    run.create("stamped", "message.timestamp.type=LogAppendTime")
    run.produce("append time", "stamped", batch(b"x", b"y", codec=1))
    run.fetch("append time", "stamped", [0])
    if run.number == 0:
        run.produce("10 MB when decompressed", "stamped", batch(*[bytes(100_000)] * 100, codec=1), 1)
        run.list_offset("after 10 MB", "stamped", -1, 1)


def classic_groups(run: Run) -> None:
    member: Message = {"GroupId": run.name("classic"), "MemberId": ""}
    join: Message = {"SessionTimeoutMs": 30_000, "RebalanceTimeoutMs": 30_000, "ProtocolType": "consumer"}
    join["Protocols"] = [{"Name": "range", "Metadata": bytes(6) + b"\xff" * 4}]
    joined = run.call("JoinGroup", "first", **member, **join)
    member["MemberId"] = joined["MemberId"]
    if joined["ErrorCode"]:
        run.call("JoinGroup", "with an id", **member, **join)
    run.call("JoinGroup", "another protocol", **member, **{**join, "ProtocolType": "connect"})
    sync: Message = {
        "Assignments": [{**member, "Assignment": b"all"}],
        "ProtocolType": "consumer",
        "ProtocolName": "range",
    }
    offsets = [{"PartitionIndex": 0, "CommittedOffset": 3, "CommittedMetadata": "note"}, {"PartitionIndex": 5}]
    commit = [run.topic("a", Partitions=offsets), run.topic("missing", Partitions=offsets)]
    for label, generation, sender in [
        ("valid", 1, member),
        ("stale", 7, member),
        ("stranger", 1, {**member, "MemberId": "x"}),
    ]:
        run.call("SyncGroup", label, GenerationId=generation, **sender, **sync)
        run.call("Heartbeat", label, GenerationId=generation, **sender)
        run.call(
            "OffsetCommit",
            label,
            GenerationIdOrMemberEpoch=generation,
            Topics=commit[: 1 + (label == "valid")],
            **sender,
        )
    run.committed("named topics", "classic", "a", "missing")
    run.committed("all topics", "classic")
    run.committed("unknown group", "nobody", "a")
    groups = [member["GroupId"], "nobody"]
    run.call("DescribeGroups", "stable", Groups=groups, IncludeAuthorizedOperations=True)
    listed = run.call("ListGroups", "stable")
    listed["Groups"] = [it for it in listed["Groups"] if it["GroupId"] in groups]
    run.call("DeleteGroups", "with a member", GroupsNames=groups)
    for label in ["member", "stranger"]:
        run.call("LeaveGroup", label, Members=[member], **member)
    run.call("DescribeGroups", "empty", Groups=groups[:1])
    run.call("OffsetDelete", "one", GroupId=groups[0], Topics=[run.topic("a", Partitions=[{"PartitionIndex": 1}])])
    run.call("DeleteGroups", "empty", GroupsNames=groups[:1])
    run.committed("deleted group", "classic", "a")


def server_assigned_groups(run: Run) -> None:
    if run.number > 1:
        return
    run.create("queue", NumPartitions=1)
    run.produce("", "queue", batch(b"x", b"y"))
    start = [run.topic("queue", Partitions=[{"PartitionIndex": 0, "StartOffset": 0}])]

    def stores_start(group: str, label: str = "") -> bool:
        run.call("AlterShareGroupOffsets", label, GroupId=run.name(group), Topics=start)
        groups = [{"GroupId": run.name(group), "Topics": [run.topic("queue", Partitions=[0])]}]
        found = run.call("DescribeShareGroupOffsets", label, Groups=groups)
        return (".Groups.Topics.Partitions.StartOffset", 0) in leaves(found)

    # Kafka may not store the offsets until its share coordinator has loaded and knows the topic.
    deadline = time.monotonic() + 60
    while not stores_start(f"probe{next(run.barriers)}"):
        assert time.monotonic() < deadline
    stores_start("Share", "start")
    for kind in ["Consumer", "Share"]:
        member: Message = {"GroupId": run.name(kind), "MemberId": "A" * 21 + "g"}
        join: Message = {
            "RebalanceTimeoutMs": 30_000,
            "SubscribedTopicNames": [run.name("queue")],
            "TopicPartitions": [],
        }
        deadline = time.monotonic() + 60
        while not (run.call(f"{kind}GroupHeartbeat", "join", **member, **join)["Assignment"] or {}).get(
            "TopicPartitions"
        ):
            assert time.monotonic() < deadline
        run.call(f"{kind}GroupDescribe", "one member", GroupIds=[member["GroupId"], "nobody"])
        if kind == "Share":
            wanted = [run.topic("queue", Partitions=[{"PartitionIndex": 0}])]
            run.call(
                "ShareFetch",
                "two records",
                MaxWaitMs=9000,
                MinBytes=1,
                MaxRecords=9,
                BatchSize=9,
                Topics=wanted,
                **member,
            )
            accepted = [{"PartitionIndex": 0, "AcknowledgementBatches": [{"LastOffset": 1, "AcknowledgeTypes": [1]}]}]
            run.call(
                "ShareAcknowledge",
                "accept",
                ShareSessionEpoch=1,
                Topics=[run.topic("queue", Partitions=accepted)],
                **member,
            )
        run.call(f"{kind}GroupHeartbeat", "leave", MemberEpoch=-1, **member)
    run.call("DeleteShareGroupOffsets", "all", GroupId=run.name("Share"), Topics=[run.topic("queue")])


def transactions(run: Run) -> None:
    name = run.name("transaction")
    run.connection.call("FindCoordinator", 1, {"Key": name, "KeyType": 1})  # Kafka creates its internal topic now.
    run.call("InitProducerId", "too long", TransactionalId=name, TransactionTimeoutMs=1 << 30)
    init: Message = {"TransactionalId": name, "TransactionTimeoutMs": 60_000}
    fenced, producer = ({**run.call("InitProducerId", f"epoch {it}", **init), **init} for it in range(2))
    offsets = [run.topic("a", Partitions=[{"PartitionIndex": 0, "CommittedOffset": 4, "CommittedMetadata": ""}])]
    for label, sender in [("fenced", fenced), ("valid", producer)]:
        added = {**sender, "Topics": [run.topic("policy", Partitions=[0])]}
        run.call("AddPartitionsToTxn", label, Transactions=[added], **{f"V3AndBelow{k}": v for k, v in added.items()})
        run.call("AddOffsetsToTxn", label, GroupId=name, **sender)
        run.call("TxnOffsetCommit", label, GroupId=name, Topics=offsets, **sender)
    for partition in [0, 1] if run.version("AddPartitionsToTxn") >= 4 else []:
        checked = {**producer, "VerifyOnly": True, "Topics": [run.topic("policy", Partitions=[partition])]}
        run.call("AddPartitionsToTxn", f"verify {partition}", Transactions=[checked])
    run.produce("in a transaction", "policy", batch(b"x", producer=producer), TransactionalId=name)
    run.call("DescribeTransactions", "open", TransactionalIds=[name, "nobody"])
    for pattern in ["trans.*", "trans", "("]:
        run.call("ListTransactions", pattern, StateFilters=["Ongoing", "Odd"], TransactionalIdPattern=pattern)
    run.call("EndTxn", "fenced", Committed=True, **fenced)
    run.call("EndTxn", "commit", Committed=True, **producer)
    run.call("InitProducerId", **init)  # Kafka responds once it has written the markers.
    run.committed("after a transaction", "transaction", "a")
    marker = {**producer, "Topics": [run.topic("missing", PartitionIndexes=[0])]}
    run.call("WriteTxnMarkers", "unknown topic", Markers=[marker])


def logins(run: Run, address: str) -> None:
    """Logs in with each mechanism. After version 0 of the handshake, the SASL messages have no Kafka header."""
    run.connection = Connection(address)
    run.call("SaslHandshake", "unknown mechanism", Mechanism="GSSAPI")
    for mechanism, password in itertools.product(["PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512"], [PASSWORD, "wrong"]):
        run.connection, label = Connection(address), f"{mechanism} with {password}"
        run.call("SaslHandshake", label, Mechanism=mechanism)
        token = f"\0{USER}\0{password}".encode()
        if mechanism != "PLAIN":
            first, digest = f"n={USER},r=nonce", "sha" + mechanism[-3:]
            challenge = (sasl_step(run, "", f"n,,{first}".encode()) or b"").decode()
            nonce, salt, iterations = (it[2:] for it in challenge.split(","))
            salted = hashlib.pbkdf2_hmac(digest, password.encode(), base64.b64decode(salt), int(iterations))
            key, last = hmac.digest(salted, b"Client Key", digest), f"c=biws,r={nonce}"
            signature = hmac.digest(hashlib.new(digest, key).digest(), f"{first},{challenge},{last}".encode(), digest)
            token = f"{last},p=".encode() + base64.b64encode(bytes(a ^ b for a, b in zip(key, signature, strict=True)))
        reply = sasl_step(run, label, token)
        run.responses[f"SaslHandshake v{run.version('SaslHandshake')} (last token, {label})"] = {
            "Starts": reply and reply[:2]
        }
        if password == PASSWORD:
            run.call("DescribeUserScramCredentials", label)
            logged_in = run.connection
    run.connection = logged_in
    acl: Message = {"ResourceType": TOPIC, "ResourceName": "a", "ResourcePatternType": 3, "Operation": 3}
    acl |= {"Principal": f"User:{USER}", "Host": "*", "PermissionType": 3}
    run.call("CreateAcls", "read", Creations=[acl])
    run.settle()
    selected: Message = {**acl, "ResourceTypeFilter": TOPIC, "PatternTypeFilter": 3}
    run.call("DescribeAcls", "read", **selected)
    run.call("DeleteAcls", "read", Filters=[selected])


def sasl_step(run: Run, label: str, token: bytes) -> bytes | None:
    if run.version("SaslHandshake") == 0:
        return run.connection.exchange(token)
    reply: bytes = run.call("SaslAuthenticate", label, AuthBytes=token)["AuthBytes"]
    return reply


def advertised_versions(address: str) -> dict[str, range]:
    """Returns the versions of each API. Like Kafka, Pyralog lists versions 0 to 2 of Produce but rejects them."""
    apis = Connection(address).call("ApiVersions", 0, {})["ApiKeys"]
    return {NAMES[it["ApiKey"]]: range(it["MinVersion"] if it["ApiKey"] else 3, it["MaxVersion"] + 1) for it in apis}


SCENARIOS = [topics, cluster, configs, records, classic_groups, server_assigned_groups, transactions]
