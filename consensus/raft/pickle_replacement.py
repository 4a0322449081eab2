"""Replaces pickle with msgpack inside the PySyncObj Raft library.

PySyncObj unpickles data from peers, which lets anyone who can connect execute code. The PySyncObj code that this
package uses serialises nothing, so this is a safeguard: any other code path gets plain msgpack types or an error.
"""

from typing import Any, BinaryIO

import msgpack  # type: ignore[import-untyped]


class MsgpackPickleStandIn:
    """A stand-in for the `pickle` functions that PySyncObj calls, limited to plain msgpack types."""

    @staticmethod
    def to_bytes(data: bytes | str) -> bytes:
        return data if isinstance(data, bytes) else data.encode()

    @staticmethod
    def dumps(value: Any, protocol: int | None = None) -> bytes:
        packed: bytes = msgpack.packb(value)
        return packed

    @staticmethod
    def loads(data: bytes) -> Any:
        return msgpack.unpackb(data, strict_map_key=False)

    @classmethod
    def dump(cls, value: Any, file: BinaryIO, protocol: int | None = None) -> None:
        file.write(cls.dumps(value))

    @classmethod
    def load(cls, file: BinaryIO) -> Any:
        return cls.loads(file.read())
