"""Sends the same requests to Apache Kafka and to Pyralog, in every advertised version, and compares the responses.

Kafka's own schemas encode the requests and decode the responses.
"""

import re
import sys
import tempfile
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

from aiokafka.record.memory_records import MemoryRecords  # type: ignore[import-untyped]
from protocol import Message
from scenarios import SCENARIOS, Run, advertised_versions, logins
from servers import apache_kafka, pyralog

# The fields whose values depend on the server or on the time. The test compares only whether they are set.
ARBITRARY = r"(Client)?Host|Port|(Cluster|Topic|Member|Producer)Id|Leader|LogDir|AuthBytes|\w*TimeMs|Iterations"
ARBITRARY += r"|PartitionSize|(Member|Group|Assignment)Epoch"
# The fields that identify an element of a list. Lists of such elements are compared regardless of their order.
KEYS = ["Name", "Topic", "TopicName", "GroupId", "Key", "ApiKey", "TransactionalId", "PartitionIndex", "Mechanism"]

# The deliberate differences. Each pattern matches lines of the form `Api vN (label) .Path.To.Field: Kafka != Pyralog`.
DIFFERENCES = {
    r"ApiKeys\[\d+\].*!= absent$": "Pyralog lacks the APIs that the manual lists.",
    r"\.LeaderEpoch: 0 != -1$|CurrentLeader": "Clients need no leader epochs, because committed records never change.",
    r"^Produce.*LogStartOffset: 0 != -1$": "Producers need the start offset only with UNKNOWN_PRODUCER_ID.",
    r"^Produce.*(retried.*LogAppendTimeMs|RecordErrors)": "Errors and duplicates are reported without details.",
    r"^Fetch.*\((beyond|before) the.*: -1 != \d$": "OFFSET_OUT_OF_RANGE comes with the valid range.",
    r"^(DeleteTopics.*|CreateTopics.*dry run.*)TopicId": "A topic that does not exist has no id.",
    r"^Metadata.*\[(a )?b-\d+\].TopicAuthorizedOperations": "A topic that does not exist has no operations.",
    r"(Total|Usable)Bytes": "The size of the volume is not reported.",
    r"^DescribeTransactions.*__consumer_offsets": "This topic does not exist.",
    r"Configs\[(retention.ms|message.timestamp.after.max.ms|max.message.bytes)\].Value: "
    r"(604800000|3600000|1048588) != (-1|9223372036854775807|4194304)$": "These three defaults differ.",
    r"Configs\[(errors\.|remote\.(copy|log)\.|max\.decompressed).*!= absent$": "These configs are not supported.",
    r"ConfigSource: [345] != [45]$|segment.index.bytes\].Value: 65536": "The servers have different settings files.",
}


def flatten(value: object, path: str = "") -> Iterator[tuple[str, object]]:
    """Yields the comparable values in a response, each with its path."""
    name = path.rpartition(".")[2]
    if isinstance(value, dict):
        for field, content in value.items():
            if not field.endswith("ErrorMessage"):
                yield from flatten(content, f"{path}.{field}")
    elif isinstance(value, list) and all(isinstance(it, dict) for it in value):
        for index, element in enumerate(value):
            yield from flatten(element, f"{path}[{next((element[it] for it in KEYS if it in element), index)}]")
    elif name == "Records" and isinstance(value, bytes):
        yield path, list(decode_records(value))
    elif value in (None, ""):
        return
    elif re.fullmatch(ARBITRARY, name):
        yield path, value >= 0 if isinstance(value, int) else value not in (b"", bytes(16))
    else:
        yield path, sorted(value) if isinstance(value, list) else value


def decode_records(content: bytes) -> Iterator[object]:
    """Yields the records of the complete batches. Kafka may end a response in the middle of a batch."""
    batches = MemoryRecords(content)
    while (batch := batches.next_batch()) is not None:
        assert batch.validate_crc()
        for it in batch:
            timestamp = "recent" if abs(it.timestamp / 1000 - time.time()) < 3600 else it.timestamp
            yield it.offset, timestamp, it.timestamp_type, it.key, it.value[:4], len(it.value), it.headers


def responses(address: str, sasl_address: str, versions: dict[str, range]) -> dict[str, Message]:
    found: dict[str, Message] = {}
    for number in range(max(map(len, versions.values()))):
        run = Run(address, versions, number)
        for scenario in SCENARIOS:
            scenario(run)
        if number <= len(versions["SaslAuthenticate"]):
            logins(run, sasl_address)
        found |= run.responses
    return found


def compare(theirs: dict[str, Message], ours: dict[str, Message]) -> Iterator[str]:
    for request in theirs | ours:
        kafka, own = dict(flatten(theirs.get(request, {}))), dict(flatten(ours.get(request, {})))
        for path in kafka | own:
            if (pair := [it.get(path, "absent") for it in (kafka, own)])[0] != pair[1]:
                yield f"{request} {path}: {pair[0]} != {pair[1]}"


def main(program: str) -> None:
    with ExitStack() as stack:
        root = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        address = stack.enter_context(pyralog(program, root / "open", 2))
        versions = advertised_versions(address)
        sasl_address = stack.enter_context(pyralog(program, root / "sasl", 2, has_user=True))
        own_run = stack.enter_context(ThreadPoolExecutor()).submit(responses, address, sasl_address, versions)
        theirs, ours = responses(*stack.enter_context(apache_kafka(root, 2)), versions), own_run.result()
    used = {request.partition(" (")[0] for request in ours}
    problems = [f"{api} v{it} is not tested" for api in versions for it in versions[api] if f"{api} v{it}" not in used]
    lines = list(compare(theirs, ours))
    problems += [line for line in lines if not any(re.search(it, line) for it in DIFFERENCES)]
    problems += [f"no response differs in {it}" for it in DIFFERENCES if not any(re.search(it, line) for line in lines)]
    if problems:
        sys.exit("\n".join(problems))
    print(f"{len(ours)} responses in {len(used)} versions of {len(versions)} APIs match Kafka's")


if __name__ == "__main__":
    main(sys.argv[1])
