"""Views of Arrow columns as tensors."""

from typing import TYPE_CHECKING, Any

from .errors import UsageError

if TYPE_CHECKING:
    import numpy.typing
    import pyarrow


def tensor(column: pyarrow.Array | pyarrow.ChunkedArray, *, allow_copy: bool = True) -> numpy.typing.NDArray[Any]:
    """Return a read-only array that shares the column's memory, and that other frameworks can import through DLPack.

    The column must hold numbers, fixed-size lists of numbers, or `arrow.fixed_shape_tensor` values. The first axis is
    the row. A column with several chunks is copied into one buffer; `allow_copy=False` raises `UsageError` instead.
    NULLs also raise `UsageError`.
    """
    import pyarrow

    if isinstance(column, pyarrow.ChunkedArray):
        chunks = [chunk for chunk in column.chunks if len(chunk)]
        if len(chunks) > 1 and not allow_copy:
            raise UsageError(f"the column has {len(chunks)} chunks: convert each of `column.chunks`, or allow a copy")
        chunks = chunks or [pyarrow.nulls(0, column.type)]
        column = chunks[0] if len(chunks) == 1 else pyarrow.concat_arrays(chunks)
    if not isinstance(column, pyarrow.Array):
        raise TypeError(f"expected a pyarrow column, not {type(column).__name__}")
    values, shape = column, [len(column)]
    is_tensor = isinstance(column.type, pyarrow.FixedShapeTensorType)
    if is_tensor:
        values = column.storage
    while not values.null_count and pyarrow.types.is_fixed_size_list(values.type):
        size = values.type.list_size
        shape.append(size)
        values = values.values.slice(values.offset * size, len(values) * size)
    if values.null_count:
        raise UsageError("a tensor cannot hold NULLs: filter or replace them in the query")
    if not (pyarrow.types.is_integer(values.type) or pyarrow.types.is_floating(values.type)):
        raise UsageError(f"expected numbers, fixed-size lists of numbers or fixed-shape tensors, not {column.type}")
    array: numpy.typing.NDArray[Any] = values.to_numpy(zero_copy_only=True)
    if not is_tensor:
        return array.reshape(shape)
    # In the Arrow specification, `shape` is the physical shape, and logical axis i is physical axis permutation[i].
    axes = column.type.permutation or range(len(column.type.shape))
    return array.reshape(len(column), *column.type.shape).transpose(0, *(axis + 1 for axis in axes))
