"""Exchanges tensors with the `safetensors` package in both directions, and reads Arrow and Parquet with pyarrow."""

import subprocess
from argparse import Namespace
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import numpy as np
import pyarrow as pa  # type: ignore[import-untyped]
import pyarrow.parquet as pq  # type: ignore[import-untyped]
from safetensors.numpy import load_file, save_file
from servers import System, temporary_directory
from tensors import NAMES, Array

ROWS = """SELECT n, v::vector(2) AS v, v::halfvec(2) AS h, v::vector(2, i8) AS q, v::vector AS u,
    t::tensor<f32>[2,3] AS f, t::tensor<i16>[?,3] AS s, (t::tensor<u8>[2,3])[:n] AS e,
    t::tensor<bool>[2,3] AS b, t::tensor<bf16>[2,3] AS w
    FROM (VALUES (0, '[1,2]', '[[0,2,3],[4,5,6]]'), (1, {}), (2, '[3,4]', '[[7,8,9],[1,2,3]]')) AS r (n, v, t)"""


class Shell:
    def __init__(self, system: System, program: str, directory: Path) -> None:
        self.command = [str(Path(program).resolve()), "sql", "--database", system.database]
        self.environment = system.query_servers[0].environment | {"HOME": str(directory)}
        self.directory = directory

    def run(self, sql: str, output: str = "csv") -> bytes:
        command = [*self.command, "--format", output, sql]
        result = subprocess.run(command, env=self.environment, cwd=self.directory, capture_output=True, check=False)
        if result.returncode:
            raise RuntimeError(f"{sql}: {result.stderr.decode()}")
        return result.stdout


def check_safetensors(shell: Shell, seed: int) -> Iterator[tuple[str, bool]]:
    generator, written = np.random.default_rng(seed), dict[str, Array]()
    for dtype, name in NAMES.items():
        for shape in (), (5,), (2, 3, 4), (3, 0):
            # Random bits include NaNs with payloads, which must be preserved.
            data = generator.integers(0, 2 if name == "bool" else 256, int(np.prod(shape)) * dtype.itemsize, np.uint8)
            written[f'{name} "é" {shape}'] = data.view(dtype).reshape(shape)
    save_file(written, shell.directory / "in.safetensors", metadata={"format": "np"})
    shell.run(
        "CREATE TEMP TABLE weights AS SELECT name, tensor FROM read_safetensors('in.safetensors');"
        "COPY (SELECT * FROM weights UNION ALL SELECT 'computed', TENSOR<f16> '[[1,2],[3,4]]' * 0.5)"
        " TO 'out.safetensors'"
    )
    read = load_file(shell.directory / "out.safetensors")
    written["computed"] = np.array([[0.5, 1], [1.5, 2]], np.float16)
    yield "the names", read.keys() == written.keys()
    for name, it in written.items():
        yield name, (read[name].dtype, read[name].shape, read[name].tobytes()) == (it.dtype, it.shape, it.tobytes())


def check_table(table: pa.Table) -> Iterator[tuple[str, bool]]:
    table.validate(full=True)
    first, last = [[0, 2, 3], [4, 5, 6]], [[7, 8, 9], [1, 2, 3]]
    for name, element in ("v", pa.float32()), ("h", pa.float16()), ("q", pa.int8()):
        yield name, table[name].type == pa.list_(element, 2) and table[name].to_pylist()[::2] == [[1, 2], [3, 4]]
    yield "u", table["u"].type == pa.list_(pa.float32()) and table["u"].to_pylist()[::2] == [[1, 2], [3, 4]]
    for name, element in ("f", pa.float32()), ("w", pa.float32()), ("b", pa.bool_()):
        yield name, table[name].type == pa.fixed_shape_tensor(element, [2, 3])
    for name in "fw":
        yield name, [table[name][it].to_numpy().tolist() for it in (0, 2)] == [first, last]
    for name, expected in ("s", [first, last]), ("e", [[], last]):
        yield name, table[name].type.extension_name == "arrow.variable_shape_tensor"
        values = table[name].combine_chunks().storage.to_pylist()[::2]
        yield name, [np.reshape(it["data"], it["shape"]).tolist() for it in values] == expected
    yield "nulls", len({table[it].null_count for it in table.column_names[1:]}) == 1


def check_missing_statistics(shell: Shell) -> tuple[str, bool]:
    """Reads a file in which pyarrow omits the extremes of one row group, because its values are long."""
    table = pa.table({"s": ["m", "m", "a" * 5000, "z" * 5000]})
    pq.write_table(table, shell.directory / "long.parquet", row_group_size=2)
    return "long strings", shell.run("SELECT left(s, 1) AS s FROM 'long.parquet' ORDER BY 1") == b"s\na\nm\nm\nz\n"


def judge(ours: System, _theirs: System, options: Namespace) -> int:
    if options.postgres:
        return 0
    with ExitStack() as stack:
        shell = Shell(ours, options.program, temporary_directory(stack))
        results = [*check_safetensors(shell, options.seed), check_missing_statistics(shell)]
        for query in ROWS.format("'[0,0]', '[[0,0,0],[0,0,0]]'"), ROWS.format("NULL, NULL"):
            shell.run(f"COPY ({query}) TO 'rows.arrow'; COPY ({query}) TO 'rows.parquet'")
            tables = {
                "--format arrow": pa.ipc.open_stream(shell.run(query, "arrow")).read_all(),
                "--format parquet": pq.read_table(pa.BufferReader(shell.run(query, "parquet"))),
                "COPY to Arrow": pa.ipc.open_file(shell.directory / "rows.arrow").read_all(),
                "COPY to Parquet": pq.read_table(shell.directory / "rows.parquet"),
            }
            results += [(f"{way}: {name}", holds) for way, it in tables.items() for name, holds in check_table(it)]
    failures = [name for name, holds in results if not holds]
    print(f"made {len(results)} comparisons; different: {failures}")
    return len(failures)
