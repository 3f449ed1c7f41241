"""Consumer groups and transactions."""

import json

import pytest
from servers import DEADLINE, Server, fill, numbers, python, read_line, wait_until

import pyralog


def committed(server: Server, group: str) -> int:
    """Returns the group's offset in its only partition, as the command line reports it."""
    return int(json.loads(server.run("group", "describe", group, "--json"))[0]["partitions"][0]["position"])


@pytest.mark.parametrize("exclusive", [False, True])
def test_a_commit_covers_exactly_the_returned_records(
    server: Server, client: pyralog.Client, log: str, exclusive: bool
) -> None:
    fill(client, log, range(10))
    with client.consumer(log, group=log, exclusive=exclusive) as consumer:
        for offset in range(3):
            assert next(consumer).offset == offset
            consumer.commit()
            assert committed(server, log) == offset + 1
        assert next(consumer).offset == 3
    with client.consumer(log, group=log, exclusive=exclusive) as consumer:
        assert next(consumer).offset == (3 if exclusive else 4)


@pytest.mark.parametrize("failing", [0, 4, 9])
def test_the_record_that_raised_an_exception_is_read_again(
    server: Server, client: pyralog.Client, log: str, failing: int
) -> None:
    fill(client, log, range(10))
    with pytest.raises(ZeroDivisionError), pyralog.connect(server.address) as other:
        consumer = other.consumer(log, group=log)
        for record in consumer:
            _ = 1 / (record.offset - failing)
    assert next(client.consumer(log, group=log)).offset == failing


def test_a_dropped_consumer_leaves_without_committing_its_last_records(client: pyralog.Client, log: str) -> None:
    fill(client, log, range(10))
    batches = client.consumer(log, group=log).batches(4)
    assert [next(batches)[0].offset, next(batches)[0].offset] == [0, 4]
    del batches
    assert next(client.consumer(log, group=log)).offset == 4


def test_members_share_the_partitions(client: pyralog.Client) -> None:
    client.create_log("shared", partitions=2)
    members = [client.consumer("shared", group="sharing") for _ in range(2)]
    wait_until(lambda: all([member.poll(0.05) is None and len(member.positions()) == 1 for member in members]))
    with client.producer("shared") as producer:
        for partition in range(2):
            producer.send("a", partition=partition)
    assert {next(member).partition for member in members} == {0, 1}


def test_a_replaced_owner_is_fenced(client: pyralog.Client, log: str) -> None:
    consumer, producer = client.consumer(log, group=log, exclusive=True), client.transactional_producer(log)
    client.consumer(log, group=log, exclusive=True)
    with pytest.raises(pyralog.FencedError):
        consumer.commit()
    client.transactional_producer(log)
    with pytest.raises(pyralog.FencedError), producer.transaction():
        producer.send(log, "1")
    with pytest.raises(pyralog.FencedError):
        producer.close()
    assert numbers(client, log) == []


def test_a_transaction_commits_all_records_or_none(client: pyralog.Client, log: str) -> None:
    client.create_log("second")
    with client.transactional_producer(log) as producer:
        with pytest.raises(pyralog.UsageError):
            producer.send(log, "0")
        with pytest.raises(pyralog.UnknownLogError), producer.transaction():
            for _ in range(5):  # More than the producer buffers.
                producer.send(log, "1".ljust(1 << 20))
            producer.send("missing", "1")
        with pytest.raises(pyralog.UsageError), producer.transaction():
            producer.send(log, "2")
            with pytest.raises(pyralog.UnknownLogError):
                producer.send("missing", "2")
        with pytest.raises(pyralog.UsageError, match="exclusive"), producer.transaction(client.consumer(log)):
            producer.send(log, "3")
        with pytest.raises(pyralog.UsageError, match="end of its block"), producer.transaction():
            producer.send(log, "3")
            producer.commit()
        with producer.transaction():
            producer.send(log, "4")
            producer.send("second", "4")
    assert numbers(client, log) == numbers(client, "second") == [4]


def test_an_aborted_transaction_returns_its_input_again(client: pyralog.Client, log: str) -> None:
    client.create_log("copies")
    fill(client, log, range(20))
    producer, failures = client.transactional_producer(log), {1, 8, 19}
    consumer = client.consumer(log, group=log, exclusive=True, stop_at_end=True)
    for records in consumer.batches(3):
        try:
            with producer.transaction(consumer):
                for record in records:
                    producer.send("copies", record.value)
                    if record.offset in failures:
                        failures.remove(record.offset)
                        raise KeyError
        except KeyError:
            pass
    assert (numbers(client, "copies"), failures) == (list(range(20)), set())


def test_a_killed_processor_copies_each_record_once(server: Server, client: pyralog.Client, log: str) -> None:
    source = """
        client, log = pyralog.connect(sys.argv[1]), sys.argv[2]
        producer = client.transactional_producer(log)
        consumer = client.consumer(log, group=log, exclusive=True, stop_at_end=True)
        for records in consumer.batches(7):
            with producer.transaction(consumer):
                for record in records:
                    producer.send("processed", record.value)
                print()
    """
    client.create_log("processed")
    fill(client, log, range(500))
    for transactions in (1, 5, 2, 9):
        with python(source, server.address, log) as process:
            for _ in range(transactions):
                read_line(process)
            process.kill()
    assert python(source, server.address, log).communicate(timeout=DEADLINE)[1] == ""
    assert numbers(client, "processed") == list(range(500))


def test_a_commit_in_doubt_can_be_repeated(own_server: Server) -> None:
    with pyralog.connect(own_server.address, timeout=2) as client:
        client.create_log("events")
        producer = client.transactional_producer("doubt")
        paused = own_server.paused()
        with pytest.raises(pyralog.OutcomeUnknownError), producer.transaction():
            # This record fills the buffer and is appended at once, so that only the commit remains.
            producer.send("events", "1".ljust(4 << 20))
            paused.__enter__()
        paused.__exit__(None, None, None)
        producer.commit()
        assert numbers(client, "events") == [1]
