"""Server crashes, failed deliveries, signals, `fork` and interpreter exit."""

import signal
import socket
import sys
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest
from servers import DEADLINE, Server, numbers, python, wait_until

import pyralog


def produce_across(fault: Callable[[], None], client: pyralog.Client, log: str) -> None:
    """Injects a fault while records are in flight, and checks that each is stored once, at its reported offset."""
    deliveries = []
    with client.producer(log, batch_bytes=2048) as producer:
        for number in range(20_000):
            deliveries.append(producer.send(str(number)))
            if number == 10_000:
                deliveries[1000].result()
                fault()
    records = client.consumer(log, stop_at_end=True, read_level="linearizable")
    expected = [(delivery.result(), b"%d" % number) for number, delivery in enumerate(deliveries)]
    assert [(record.offset, record.value) for record in records] == expected


def test_a_killed_server_loses_and_duplicates_nothing(own_server: Server) -> None:
    def restart() -> None:
        own_server.kill()
        own_server.start()

    with pyralog.connect(own_server.address) as client:
        client.create_log("events")
        produce_across(restart, client, "events")


def test_a_failover_loses_and_duplicates_nothing(tmp_path: Path) -> None:
    nodes = {name: Server(tmp_path / name, "cluster.listen=127.0.0.1:0", f"server.node_name={name}") for name in "abc"}
    first = nodes["a"]
    with ExitStack() as stack:
        token = first.json("cluster", "init", *first.options)["token"]
        for node in nodes.values():
            if node is not first:
                first.json("cluster", "join", "--token", token, *node.options)
            stack.enter_context(node.running())
        wait_until(lambda: sum(it["voter"] for it in first.json("cluster", "status")["members"]) == 3)
        client = stack.enter_context(pyralog.connect([node.address for node in nodes.values()]))
        client.create_log("events")
        wait_until(lambda: first.json("partition", "list", "events")["partitions"][0]["leader"] is not None)
        names = {it["node"]: it["name"] for it in first.json("cluster", "status")["members"]}
        leader = nodes[names[first.json("partition", "list", "events")["partitions"][0]["leader"]]]
        consumer = client.consumer("events")
        produce_across(leader.kill, client, "events")
        assert [int(next(consumer).value or b"") for _ in range(20_000)] == list(range(20_000))
        assert pyralog.connect(",".join(it.address for it in [leader, *nodes.values()])).list_logs("ev") == ["events"]


def test_every_call_reports_an_earlier_failed_delivery(own_server: Server) -> None:
    with pyralog.connect(own_server.address) as client:
        client.create_log("events")
        producer = client.producer("events", delivery_timeout=2)
        producer.send("1").result()
        with own_server.paused():
            delivery = producer.send("2")
            with pytest.raises(TimeoutError):
                producer.flush(0.01)
            with pytest.raises(pyralog.OutcomeUnknownError, match="may be in the log"):
                delivery.result()
        calls: list[Callable[[], object]] = [producer.flush, producer.flush, lambda: producer.send("3"), producer.close]
        for call in calls:
            with pytest.raises(pyralog.DeliveryError, match="not delivered: 1"):
                call()


def test_an_unreachable_server_is_retriable() -> None:
    with socket.socket() as unused:
        unused.bind(("127.0.0.1", 0))
        address = f"127.0.0.1:{unused.getsockname()[1]}"
        with pytest.raises(pyralog.RetriableError):
            pyralog.connect(address)
        with pytest.raises(pyralog.RetriableError):
            pyralog.QueryClient(f"http://{address}").query("SELECT 1")


ENDINGS = {
    "exit": "produce()",
    "exception": "produce(); 1 / 0",
    "drop": "import os; produce(); del producer; os._exit(0)",
    "late_atexit": "import atexit; atexit._clear(); atexit.register(produce)",
    "daemon": "import threading; threading.Thread(target=produce().poll, daemon=True).start()",
    "worker": "import multiprocessing as m; worker = m.get_context('fork').Process(target=produce); worker.start()",
}
PRODUCE = """
def produce():
    global producer
    client = pyralog.connect(sys.argv[1])
    producer = client.producer(sys.argv[2], linger=10)
    producer.send_many(map(str, range(100)))
    return client.consumer(sys.argv[2], start="latest")
"""


@pytest.mark.parametrize("ending", ENDINGS)
def test_an_unclosed_producer_is_flushed(server: Server, client: pyralog.Client, log: str, ending: str) -> None:
    errors = python(PRODUCE + ENDINGS[ending], server.address, log).communicate(timeout=DEADLINE)[1]
    assert numbers(client, log) == list(range(100)), errors


@pytest.mark.parametrize("ending", ["pass", "del producer", "import atexit; atexit._clear()"])
def test_an_unclosed_producer_reports_its_failure(server: Server, log: str, ending: str) -> None:
    source = f"""
        client = pyralog.connect(sys.argv[1])
        producer = client.producer(sys.argv[2])
        client.delete_log(sys.argv[2])
        producer.send("1")
        {ending}
    """
    assert "not delivered: 1" in python(source, server.address, log).communicate(timeout=DEADLINE)[1]


def test_a_forked_child_gets_errors_and_leaves_the_parent_intact(
    server: Server, client: pyralog.Client, log: str
) -> None:
    source = """
        import os
        client, log = pyralog.connect(sys.argv[1]), sys.argv[2]
        producer, consumer = client.producer(log, linger=10), client.consumer(log, group=log)
        delivery = producer.send("2")
        if os.fork() == 0:
            for call in client.list_logs, producer.flush, lambda: producer.send("0"), consumer.poll, delivery.result:
                try:
                    call()
                except pyralog.UsageError as error:
                    print("fork()" in str(error))
            pyralog.connect(sys.argv[1]).producer(log).send("1")
            sys.exit()
        print(os.wait()[1])
        producer.flush()
        print(next(consumer).value)
    """
    output, errors = python(source, server.address, log).communicate(timeout=DEADLINE)
    assert (output.split(), numbers(client, log)) == (["True"] * 5 + ["0", "b'1'"], [1, 2]), errors


@contextmanager
def signalled(handler: Callable[..., object]) -> Iterator[None]:
    """Sends SIGINT from another thread, which can run only once the block has released the GIL."""
    go, main = threading.Event(), threading.get_ident()

    def send() -> None:
        go.wait()
        signal.pthread_kill(main, signal.SIGINT)

    previous, interval = signal.signal(signal.SIGINT, handler), sys.getswitchinterval()
    sys.setswitchinterval(DEADLINE)
    thread = threading.Thread(target=send)
    thread.start()
    go.set()
    try:
        yield
    finally:
        thread.join()
        sys.setswitchinterval(interval)
        signal.signal(signal.SIGINT, previous)


def test_ctrl_c_interrupts_every_wait_and_loses_nothing(own_server: Server) -> None:
    with pyralog.connect(own_server.address) as client:
        client.create_log("events")
        producer = client.producer("events", batch_bytes=1024, buffer_bytes=2048)
        consumer, member = client.consumer("events"), client.consumer("events", group="g")
        transactional = client.transactional_producer("t")
        with own_server.paused():
            delivery = producer.send("1", key=bytes(4096))
            waits: list[Callable[[], object]] = [delivery.result, producer.flush, producer.close, client.list_logs]
            waits += [lambda: producer.send("2"), lambda: pyralog.connect(own_server.address)]
            waits += [consumer.poll, member.poll, member.commit, lambda: client.create_log("other")]
            for wait in waits:
                with pytest.raises(KeyboardInterrupt), signalled(signal.default_int_handler):
                    wait()
        with pytest.raises(KeyboardInterrupt), transactional.transaction(), signalled(signal.default_int_handler):
            transactional.send("events", "3")
            client.consumer("events", start="latest").poll()
        producer.close()
        assert (numbers(client, "events"), next(consumer).value, next(member).value) == ([1], b"1", b"1")


def test_a_signal_handler_or_a_thread_can_close_a_waiting_consumer(client: pyralog.Client, log: str) -> None:
    consumer = client.consumer(log)
    with pytest.raises(pyralog.UsageError, match="closed"), signalled(lambda *_: consumer.close()):
        consumer.poll()
    consumer = client.consumer(log)
    with ThreadPoolExecutor(1) as pool:
        waiting = pool.submit(consumer.poll)
        wait_until(waiting.running)
        consumer.close()
        assert isinstance(waiting.exception(DEADLINE), pyralog.UsageError)
