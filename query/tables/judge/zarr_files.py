"""Exchanges arrays with the `zarr` package and xarray in both directions, and compares slices with NumPy."""

import itertools
import json
import random
import shutil
import warnings
from argparse import Namespace
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any, Literal

import numcodecs  # type: ignore[import-untyped]
import numpy as np
import xarray as xr
import zarr
from blake3 import blake3
from numpy.typing import DTypeLike
from safetensors.numpy import load_file
from servers import System, temporary_directory
from tensor_files import Shell
from tensors import NAMES, Array
from zarr.codecs import BloscCodec, BytesCodec, Crc32cCodec, GzipCodec, ShardingCodec, TransposeCodec, ZstdCodec
from zarr.codecs import numcodecs as wrapped

type Results = Iterator[tuple[str, bool]]
type Options = dict[str, Any]
type Subscript = tuple[Any, ...]

BLOSC = "blosclz", "lz4", "lz4hc", "zlib", "zstd"


def is_same(ours: Array, theirs: object) -> bool:
    expected = np.asarray(theirs)
    expected = expected.astype(expected.dtype.newbyteorder("="))
    return (ours.dtype, ours.shape, ours.tobytes()) == (expected.dtype, expected.shape, expected.tobytes())


def fetch(shell: Shell, query: str) -> dict[str, Array]:
    """Return the named tensors of a query. The judge `tensor_files` checks this way out."""
    shell.run(f"COPY ({query}) TO 'out.safetensors'")
    return load_file(shell.directory / "out.safetensors")


def error(shell: Shell, sql: str) -> str:
    try:
        shell.run(sql)
    except RuntimeError as failure:
        return str(failure).removeprefix(sql)
    return ""


def values(dtype: DTypeLike, shape: tuple[int, ...], seed: int) -> Array:
    """Return numbers with long runs and distant repetitions, so that compressors find both kinds of matches."""
    generator, count = np.random.default_rng(seed), int(np.prod(shape))
    numbers = np.resize(np.repeat(generator.normal(50, 20, 1500).clip(0, 120), generator.integers(1, 4, 1500)), count)
    numbers[count // 2 : count // 2 + count // 8] = 7
    return (numbers > 50 if dtype == np.bool_ else numbers).astype(dtype).reshape(shape)


def codec_cases(version: int) -> Iterator[Options]:
    large = {"shape": (70, 301), "chunks": (64, 301)}
    for name, shuffle, (dtype, size) in itertools.product(BLOSC, range(3), (("u1", 0), ("<f8", 0), ("<i4", 1000))):
        if version == 2:
            yield large | {"dtype": dtype, "compressors": numcodecs.Blosc(name, 5, shuffle, size)}
        elif dtype == "<f8":
            how: Any = {"cname": name, "shuffle": ("noshuffle", "shuffle", "bitshuffle")[shuffle], "clevel": 9}
            yield {"shape": (67, 99), "chunks": (67, 99), "dtype": dtype, "compressors": BloscCodec(**how)}
    filters: list[tuple[str, str, Options]] = [
        ("<i4", "Delta", {"dtype": "<i4"}),
        ("u1", "Delta", {"dtype": "u1"}),
        ("<i8", "Delta", {"dtype": "<i8", "astype": "<i2"}),
        ("<f4", "Delta", {"dtype": "<f4"}),
        ("<f8", "FixedScaleOffset", {"offset": 0.1, "scale": 3.7, "dtype": "<f8", "astype": "<u2"}),
        ("<f4", "FixedScaleOffset", {"offset": 3, "scale": 0.3, "dtype": "<f4"}),
        ("<f8", "Quantize", {"digits": 1, "dtype": "<f8"}),
        ("<f4", "BitRound", {"keepbits": 4}),
        ("<f8", "AsType", {"encode_dtype": "<f4", "decode_dtype": "<f8"}),
        ("bool", "PackBits", {}),
    ]
    package = numcodecs if version == 2 else wrapped
    for dtype, name, settings in filters:
        yield {"dtype": dtype, "filters": [getattr(package, name)(**settings)]}
    for name in "Zstd", "GZip", "Zlib", "LZ4", "Blosc", "CRC32", "CRC32C", "Shuffle":
        yield {"compressors": getattr(package, name)()}
    if version == 2:
        yield {"compressors": numcodecs.Blosc(clevel=0)}
        yield {"dtype": ">i4", "order": "F", "filters": [numcodecs.Delta(">i4"), numcodecs.Shuffle(4)]}
    else:
        yield {"compressors": [GzipCodec(), ZstdCodec(checksum=True), Crc32cCodec()]}


def layout_cases(version: int) -> Iterator[Options]:
    for dtype, order in itertools.product(NAMES, "<>"):
        if version == 2:
            yield {"dtype": dtype.newbyteorder(order), "order": "CF"[order == ">"]}
        else:
            yield {"dtype": dtype, "serializer": BytesCodec(endian="little" if order == "<" else "big")}
    fills = np.nan, np.inf, -np.inf, -0.0, 0.1, 9.969209968386869e36, None
    for dtype_name, fill in [*itertools.product(("f4", "f8"), fills), ("u8", 2**64 - 1), ("i2", -9), ("bool", True)]:
        yield {"dtype": dtype_name, "fill_value": fill}
    for name, separator in itertools.product(("v2", "default")[: version - 1], "./"):
        encoding = {"chunk_key_encoding": {"name": name, "separator": separator}}
        yield from (encoding, encoding | {"shape": (), "chunks": ()})
    yield from ({"shape": (3, 0), "chunks": (2, 1)}, {"chunks": (20, 20, 20)}, {"compressors": None})
    if version == 3:
        transpositions = [TransposeCodec(order=it) for it in ((1, 2, 0), (0, 2, 1))]
        yield from ({"filters": transpositions[:1]}, {"filters": transpositions})
        yield {"shards": (6, 8, 4), "fill_value": 5}
        yield {"shards": (3, 12, 2), "filters": transpositions[:1], "compressors": BloscCodec()}
        sharding = ShardingCodec(chunk_shape=(1, 2, 2), index_location="start", index_codecs=[BytesCodec(endian="big")])
        yield {"serializer": sharding, "compressors": None}


def subscript(generator: random.Random, shape: tuple[int, ...]) -> tuple[Subscript, str]:
    def bound(length: int) -> int | None:
        return generator.choice([None, generator.randint(-length - 2, length + 2)])

    items: list[Any] = [
        generator.randrange(-it, it)
        if generator.random() < 0.3
        else slice(bound(it), bound(it), generator.choice([None, None, 2, 5, -1, -3]))
        for it in shape
    ]
    start = generator.randint(0, len(items))
    items[start : generator.randint(start, len(items))] = [...]
    items[start:start] = [None] * generator.randint(0, 1)

    def text(item: object) -> str:
        if isinstance(item, slice):
            return " : ".join("" if it is None else str(it) for it in (item.start, item.stop, item.step))
        return str(item).replace("None", "NEWAXIS").replace("Ellipsis", "...")

    return tuple(items), ", ".join(map(text, items))


def check_reading(shell: Shell, version: Literal[2, 3], seed: int) -> Results:
    store = f"read{version}.zarr"
    group, expected = zarr.open_group(shell.directory / store, zarr_format=version), dict[str, Any]()
    for number, case in enumerate([*codec_cases(version), *layout_cases(version)]):
        options: Options = {"shape": (7, 9, 3), "chunks": (3, 4, 2), "dtype": "<f4"} | case
        array = group.create_array(f"group{number % 2}/{number}", **options)
        # The last chunks stay missing.
        written: Subscript = (slice(0, 5),) if array.ndim == 3 else (...,)
        array[written] = values(array.dtype, array.shape, seed + number)[written]
        expected[array.path] = np.asarray(array[...]), case
    found = fetch(shell, f"SELECT name, tensor FROM read_zarr('{store}')")
    yield f"the names of version {version}", found.keys() == expected.keys()
    yield from ((f"reading {version} {case}", is_same(found[name], it)) for name, (it, case) in expected.items())
    generator = random.Random(seed)
    subscripts = [subscript(generator, (7, 9, 3)) for _ in range(8)]
    source = f"FROM read_zarr('{store}') WHERE cardinality(shape) = 3"
    queries = [f"SELECT name || ' {at}', tensor[{it[1]}] {source}" for at, it in enumerate(subscripts)]
    found = fetch(shell, " UNION ALL ".join(queries))
    for (at, (index, text)), (name, (it, case)) in itertools.product(enumerate(subscripts), expected.items()):
        if it.ndim == 3:
            yield f"[{text}] of {version} {case}", is_same(found[f"{name} {at}"], it[index])


def check_writing(shell: Shell, seed: int) -> Results:
    source, expected = zarr.open_group(shell.directory / "source.zarr"), dict[str, Array]()
    for (dtype, name), shape in itertools.product(NAMES.items(), ((), (5, 3, 2), (3, 0))):
        expected[f"é {name}/{len(shape)}"] = values(dtype, shape, seed)
    expected["large"] = values("f8", (300, 701), seed)
    for name, it in expected.items():
        source.create_array(name, data=it, chunks=tuple(max(1, length) for length in it.shape))
    for version, compression in (2, "zstd"), (3, "gzip"), (2, "uncompressed"), (3, ""):
        options = f"OPTIONS (version {version}, compression {compression}, chunks '200,2')" if compression else ""
        rows = "SELECT name, tensor FROM 'source.zarr'" + (" WHERE name <> 'large'" if compression else "")
        shell.run(f"COPY ({rows}) TO 'written.zarr' {options}")
        members = zarr.open_group(shell.directory / "written.zarr", mode="r").members(None)
        arrays = {name: it for name, it in members if isinstance(it, zarr.Array)}
        yield f"the names with {options}", arrays.keys() == expected.keys() - ({"large"} if compression else set())
        for name, array in arrays.items():
            is_right = is_same(expected[name], array[...]) and array.metadata.zarr_format == version
            yield f"writing {name} with {options}", is_right
        name, chunks = ("é f32/3", (5, 2, 2)) if compression else ("large", (300, 351))
        yield f"the chunks with {options}", arrays[name].chunks == chunks


def check_xarray(shell: Shell, version: Literal[2, 3]) -> Results:
    attributes = {"units": 'K "é" NaN', "range": [0.1, 2**62]}
    variables = {"t": (("time", "x"), [[1.5, np.nan], [0, 4]], attributes), "n": ("time", [0, 2]), "z": 7}
    data = xr.Dataset(variables, {"time": np.array(["2020-01-01", "2020-01-03"], "M8[ns]"), "x": ["a", "b"]})
    packed = {"t": {"dtype": "i2", "_FillValue": -9999, "scale_factor": 0.5}}
    data.to_zarr(shell.directory / f"xarray{version}", zarr_format=version, encoding=packed)
    source = f"FROM read_zarr('xarray{version}')"
    rows = [json.loads(it) for it in shell.run(f"SELECT name, shape, dimensions {source}", "json").splitlines()]
    dimensions: dict[str, object] = {it: list(data[it].dims) for it in ("n", "t", "time", "x")}
    # In version 3, a scalar has no list of dimensions.
    dimensions["z"] = [] if version == 2 else None
    listed = [{"name": name, "shape": list(data[name].shape), "dimensions": it} for name, it in dimensions.items()]
    yield f"the arrays of xarray {version}", rows == listed
    yield f"the strings of xarray {version}", "data type" in error(shell, f"SELECT tensor {source}")
    query = f"SELECT name, tensor, attributes, dimensions {source} WHERE name <> 'x'"
    for target in 2, 3:
        shell.run(f"COPY ({query}) TO 'copy.zarr' OPTIONS (version {target})")
        copy = xr.open_zarr(shell.directory / "copy.zarr", consolidated=False)
        yield f"a copy for xarray from {version} to {target}", copy.identical(data.drop_vars("x"))


def check_needed_chunks(shell: Shell) -> Results:
    """Corrupts every chunk that a slice does not need, in an array of 8 TB and in a shard."""
    data, path = values("f8", (4, 4), 0), shell.directory / "needed.zarr"
    group = zarr.open_group(path)
    huge = group.create_array("huge", shape=(10**6, 10**6), chunks=(2, 2), dtype="f8")
    sharded = group.create_array("sharded", shape=(6, 6), chunks=(2, 2), shards=(6, 6), dtype="f8")
    huge[:6, :6] = sharded[:] = whole = np.pad(data, 1, constant_values=1)
    shard = bytearray((path / "sharded/c/0/0").read_bytes())
    index = np.frombuffer(bytes(shard[-9 * 16 - 4 : -4]), "<u8").reshape(3, 3, 2).tolist()
    for row, column in set(itertools.product(range(3), repeat=2)) - {(0, 1), (2, 1)}:
        (path / f"huge/c/{row}/{column}").write_bytes(b"corrupt")
        start, length = index[row][column]
        shard[start : start + length] = bytes(length)
    (path / "sharded/c/0/0").write_bytes(shard)
    for query in (
        "SELECT name, tensor[5:0:-4, 2:4] FROM 'needed.zarr'",
        "WITH z AS (SELECT name AS n, tensor AS t FROM 'needed.zarr' ORDER BY dtype LIMIT 5)"
        " SELECT n, t[5:0:-4, i:i + 2] FROM generate_series(2, 2) s (i) LEFT JOIN z ON true WHERE t[0, 2]::float8 = 1",
        "SELECT name, sum(tensor[5:0:-4, 2:4]) FROM 'needed.zarr' GROUP BY name",
    ):
        found = fetch(shell, query)
        yield query, len(found) == 2 and all(is_same(it, whole[5:0:-4, 2:4]) for it in found.values())
    for name in "huge", "sharded":
        yield (
            f"a corrupt chunk of {name}",
            "zstd" in error(shell, f"SELECT tensor[3, 3] FROM read_zarr('{path / name}')"),
        )


def check_damage(shell: Shell) -> Results:
    path = shell.directory / "damaged.zarr"
    plain: Options = {"zarr_format": 2, "compressors": None}
    cases: list[tuple[Options, Any, str]] = [
        (plain, lambda it: it[:-1], "399 bytes instead of 400"),
        (plain, lambda it: it * 99, "at most"),
        ({"compressors": Crc32cCodec()}, lambda it: b"!" + it[1:], "checksum"),
        ({"shards": {"shape": (100,), "index_location": "start"}}, lambda it: it[:-1], "outside the file"),
        ({"shards": (100,)}, lambda it: it[:-1], "checksum"),
        ({"shards": (100,)}, lambda it: it[:3], "shorter than its index"),
        (plain | {"filters": [numcodecs.Pickle()]}, lambda it: it, "`pickle` is not supported"),
    ]
    for codec in numcodecs.Blosc("zstd"), numcodecs.Zstd(), numcodecs.GZip(), numcodecs.Zlib(), numcodecs.LZ4():
        bomb = bytes(codec.encode(bytes(500_000)))
        for damage in lambda it: it[:-3], lambda _, bomb=bomb: bomb:
            cases.append((plain | {"compressors": codec}, damage, "truncated, corrupt or larger"))
    for options, damage, expected in cases:
        shutil.rmtree(path, ignore_errors=True)
        zarr.create_array(path, data=values("f4", (100,), 0), chunks=(100,), **options)
        chunk = next(path.rglob("0"))
        chunk.write_bytes(damage(chunk.read_bytes()))
        found = error(shell, "SELECT tensor FROM 'damaged.zarr'")
        yield f"{options}: {found}", expected in found


def check_reference(ours: System, root: Path) -> Results:
    """Uses a file reference as a PostgreSQL client does, with parameters."""
    server, content = ours.query_servers[0], random.Random(1).randbytes(70_000)
    server.environment["PYRALOG__QUERY__FILE_ROOTS"] = str(root)
    server.restart()
    (root / "file").write_bytes(content)
    with ours.connect() as connection:
        connection.execute("CREATE TABLE files (id INT PRIMARY KEY, file JSONB)")
        connection.execute("INSERT INTO files VALUES (1, file_reference(%s, %s, %s))", [f"{root}/file", 5, 60_000])
        part = content[5:60_005]
        reference = {"location": f"{root}/file", "offset": 5, "size": 60_000, "blake3": blake3(part).hexdigest()}
        for binary in False, True:
            row = connection.execute("SELECT file, file_content(file) FROM files WHERE id = %s", [1], binary=binary)
            yield "a stored reference", row.fetchone() == (reference, part)
        row = connection.execute("SELECT file_reference(%s, 5, 60000)", [f"{root}/file"], prepare=True)
        yield "a returned reference", row.fetchone() == (reference,)


def judge(ours: System, _theirs: System, options: Namespace) -> int:
    if options.postgres:
        return 0
    with ExitStack() as stack:
        stack.enter_context(warnings.catch_warnings(action="ignore"))
        shell, results = Shell(ours, options.program, temporary_directory(stack)), list[tuple[str, bool]]()
        for version in 2, 3:
            results += [*check_reading(shell, version, options.seed), *check_xarray(shell, version)]
        results += [*check_writing(shell, options.seed), *check_needed_chunks(shell), *check_damage(shell)]
        results += check_reference(ours, shell.directory)
    failures = [name for name, holds in results if not holds]
    print(f"made {len(results)} comparisons; {len(failures)} are different", *failures[:30], sep="\n")
    return len(failures)
