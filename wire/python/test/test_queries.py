"""Queries, Arrow results and DLPack."""

import io
import json
import random
import signal
import socket
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import numpy
import pandas
import polars
import pyarrow
import pyarrow.parquet
import pytest
from servers import DEADLINE, Server, python

import pyralog

SERIES = "SELECT value AS n FROM generate_series(1, {})"


@pytest.fixture(scope="module")
def queries(server: Server) -> Iterator[pyralog.QueryClient]:
    server.run("sql", "CREATE DATABASE app")
    statements = """
        CREATE GRAPH routes; CYPHER routes $$ CREATE (:City {name: 'Oslo'})-[:FLIGHT]->(:City {name: 'Lima'}) $$;
        CREATE RDF STORE facts; SPARQL facts 'INSERT DATA { <urn:a> <urn:b> "c" }'
    """
    server.run("sql", "--database", "app", statements)
    with server.query_server("--max-rows", "3000000") as (url, _):
        yield pyralog.QueryClient(url, database="app")


@contextmanager
def responding(response: bytes) -> Iterator[pyralog.QueryClient]:
    """Yields a client of a server that sends these bytes and then closes the connection."""

    def serve() -> None:
        with listener.accept()[0] as connection, suppress(ConnectionError):
            connection.sendall(response)
            connection.shutdown(socket.SHUT_WR)
            while connection.recv(4096):
                pass

    with socket.create_server(("127.0.0.1", 0)) as listener:
        threading.Thread(target=serve, daemon=True).start()
        yield pyralog.QueryClient(f"http://127.0.0.1:{listener.getsockname()[1]}")


def test_a_result_reaches_pyarrow_pandas_and_polars(
    queries: pyralog.QueryClient, client: pyralog.Client, log: str
) -> None:
    rows = [{"path": "/", "ms": 2.5}, {"path": "it's", "ms": 41.0}, {"path": "ü", "ms": 7.0}]
    with client.producer(log) as producer:
        producer.send_many(map(json.dumps, rows))
    sql = f"SELECT path, ms FROM {log} WHERE ms > $1 OR path = $2"
    table = queries.query(sql, 5, "'; --")
    assert table.to_pylist() == table.to_pandas().to_dict("records") == polars.DataFrame(table).to_dicts() == rows[1:]
    assert polars.DataFrame(queries.stream(sql, 5, "/")).to_dicts() == rows
    assert pandas.DataFrame.from_arrow(queries.stream(sql, 5, "/")).to_dict("records") == rows
    assert queries.query(sql, 99, "").column_names == ["path", "ms"]


def test_a_warning_of_the_server_is_a_python_warning(
    queries: pyralog.QueryClient, client: pyralog.Client, log: str
) -> None:
    with client.producer(log) as producer:
        producer.send_many(['{"a":1,"b'])
    with pytest.warns(UserWarning, match="malformed JSON"):
        assert queries.query(f"SELECT a FROM {log}").to_pylist() == [{"a": 1}]


def test_parameters_keep_their_values(queries: pyralog.QueryClient) -> None:
    rng = random.Random(1)
    values: list[str | float | None] = [None, True, -(2**63), 10**38 - 1, "'$1\\\u0000ü😀", 5e-324, 1e308]
    values += [rng.random() * 10 ** rng.randrange(-20, 20) for _ in range(200)]
    columns = ", ".join(f"${number} AS c{number}" for number in range(1, len(values) + 1))
    assert list(queries.query(f"SELECT {columns}", *values).to_pylist()[0].values()) == values
    for value in (10**38, float("nan")):
        with pytest.raises(pyralog.UsageError):
            queries.query("SELECT $1", value)
    with pytest.raises(TypeError):
        queries.query("SELECT $1", b"bytes")  # type: ignore[arg-type]


def test_cypher_and_sparql(queries: pyralog.QueryClient) -> None:
    cypher = "SELECT * FROM CYPHER(routes, 'MATCH ({name: $city})-->(c) RETURN c.name', city => $1) AS c (name text)"
    assert queries.query(cypher, "Oslo").to_pylist() == [{"name": "Lima"}]
    assert queries.query("CYPHER routes $$ MATCH (c) RETURN count(c) AS n $$").to_pylist() == [{"n": 2}]
    assert queries.query("SELECT * FROM SPARQL(facts, 'SELECT ?o { ?s ?p ?o }')").to_pylist() == [{"o": "c"}]


def test_a_failed_query_raises_the_error_of_the_server(queries: pyralog.QueryClient) -> None:
    with pytest.raises(pyralog.QueryError, match="missing") as raised:
        queries.query("SELECT * FROM missing")
    assert (raised.value.code, raised.value.sqlstate) == ("InvalidQuery", "42P01")
    with pytest.raises(pyralog.QueryError, match="hint: "):
        queries.query("SELECT * FROM my-topic")
    with pytest.raises(pyralog.QueryError, match="read-only"):
        queries.query("CREATE TABLE t (a INT)")
    with responding(b"HTTP/1.1 503 Busy\r\n\r\n<html>") as mock, pytest.raises(pyralog.RetriableError):
        mock.query("")


def test_a_query_that_fails_after_its_first_rows_is_an_error(queries: pyralog.QueryClient) -> None:
    assert queries.query(SERIES.format(2000000)).num_rows == 2_000_000
    reader = queries.stream(SERIES.format(4000000))
    assert reader.read_next_batch().num_rows
    for _ in range(2):
        with pytest.raises(pyralog.QueryError, match="incomplete"):
            reader.read_all()
    with pytest.raises(Exception, match="incomplete"):
        polars.DataFrame(queries.stream(SERIES.format(4000000)))


def test_a_result_that_is_cut_at_any_byte_is_an_error() -> None:
    batch, sink = pyarrow.record_batch({"n": [2**32 - 1]}), io.BytesIO()
    with pyarrow.ipc.new_stream(sink, batch.schema) as writer:
        writer.write(batch)
        writer.write(batch)
    head, stream = b"HTTP/1.1 200 OK\r\n\r\n", sink.getvalue()
    for length in range(len(stream)):
        with responding(head + stream[:length]) as mock, pytest.raises(pyralog.QueryError, match="incomplete"):
            mock.query("")
    with responding(head + stream) as mock:
        reader = mock.stream("")
        assert [reader.read_all().num_rows, reader.read_all().num_rows] == [2, 0]


@pytest.mark.parametrize("response", [b"", b"HTTP/1.1 200 OK\r\n\r\n"])
def test_ctrl_c_interrupts_a_query(response: bytes) -> None:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        url = f"http://127.0.0.1:{listener.getsockname()[1]}"
        source = """
            import signal
            signal.signal(signal.SIGINT, signal.default_int_handler)
            pyralog.QueryClient(sys.argv[1]).query("SELECT 1")
        """
        with python(source, url) as process, listener.accept()[0] as connection:
            connection.recv(4096)
            connection.sendall(response)
            process.send_signal(signal.SIGINT)
            assert "KeyboardInterrupt" in process.communicate(timeout=DEADLINE)[1]


def assert_is_view(column: pyarrow.Array, expected: object, start: int = 0) -> None:
    """Checks the values that DLPack delivers, and that they begin `start` bytes into the Arrow buffer."""
    array = numpy.from_dlpack(pyralog.tensor(column, allow_copy=False))
    numpy.testing.assert_array_equal(array, expected, strict=True)
    chunk = column.chunk(0) if isinstance(column, pyarrow.ChunkedArray) else column
    assert array.ctypes.data == chunk.buffers()[-1].address + start
    assert not array.flags.writeable


@pytest.mark.parametrize("dtype", ["int8", "uint16", "int64", "float16", "float32", "float64"])
def test_dlpack_sees_the_arrow_buffer(dtype: str) -> None:
    data = numpy.arange(120).astype(dtype).reshape(5, 2, 3, 4)
    flat = pyarrow.array(data.ravel())
    lists = pyarrow.FixedSizeListArray.from_arrays(flat, 4)
    nested = pyarrow.FixedSizeListArray.from_arrays(lists, 3)
    tensors = pyarrow.FixedShapeTensorArray.from_numpy_ndarray(data)
    cases = [(flat, data.ravel()), (lists, data.reshape(-1, 4)), (nested, data.reshape(-1, 3, 4)), (tensors, data)]
    for column, expected in cases:
        assert_is_view(column, expected)
        assert_is_view(column.slice(2, 2), expected[2:4], expected[:2].nbytes)
        assert pyralog.tensor(pyarrow.chunked_array([], column.type)).shape == (0, *expected.shape[1:])
    permuted = pyarrow.fixed_shape_tensor(flat.type, [2, 3, 4], permutation=[2, 0, 1])
    column = pyarrow.ExtensionArray.from_storage(permuted, tensors.storage)
    assert_is_view(column, data.transpose(0, 3, 1, 2))
    assert column.to_numpy_ndarray().shape == (5, 4, 2, 3)


def test_query_results_and_files_are_tensors(queries: pyralog.QueryClient, tmp_path: Path) -> None:
    vectors = "SELECT arrow_cast([value, -value], 'FixedSizeList(2, Float32)') AS v FROM generate_series(1, 2)"
    assert_is_view(queries.query(vectors)["v"], numpy.array([[1, -1], [2, -2]], "float32"))
    column = queries.query(SERIES.format(20000))["n"]
    numpy.testing.assert_array_equal(pyralog.tensor(column), numpy.arange(1, 20001))
    with pytest.raises(pyralog.UsageError, match="chunks"):
        pyralog.tensor(column, allow_copy=False)
    data, file = numpy.arange(24, dtype="float32").reshape(4, 2, 3), tmp_path / "images.parquet"
    pyarrow.parquet.write_table(pyarrow.table({"t": pyarrow.FixedShapeTensorArray.from_numpy_ndarray(data)}), file)
    assert_is_view(pyarrow.parquet.read_table(file)["t"], data)


def test_nulls_and_other_types_are_not_tensors() -> None:
    pairs = pyarrow.list_(pyarrow.float32(), 2)
    for rows in ([[1, 2], None], [[1, 2], [3, None]]):
        lists = pyarrow.array(rows, pairs)
        tensors = pyarrow.ExtensionArray.from_storage(pyarrow.fixed_shape_tensor(pyarrow.float32(), [2]), lists)
        for column in (lists, tensors, pyarrow.array([1, None])):
            with pytest.raises(pyralog.UsageError, match="NULL"):
                pyralog.tensor(column)
            assert len(pyralog.tensor(column.slice(0, 1))) == 1
    for values in (["a"], [True], [[1], [1, 2]]):
        with pytest.raises(pyralog.UsageError, match="expected numbers"):
            pyralog.tensor(pyarrow.array(values))
