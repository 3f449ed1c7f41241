"""Offline verification of receipts."""

from typing import NamedTuple

from . import _native


class VerifiedReceipt(NamedTuple):
    """The facts that a receipt proves. At `time_us`, by the signer's clock, the commitment was in the log."""

    name: str
    note: str
    partition: int
    offset: int
    time_us: int


def verify_receipt(receipt: str, content: bytes, key: str) -> VerifiedReceipt:
    """Check that the holder of `key`, the output of `pyralog key`, has notarized `content`. This needs no server.

    Raises `VerificationError` if the receipt is malformed or altered, or is for another key or other content.
    """
    return VerifiedReceipt(*_native.verify_receipt(receipt, content, key))
