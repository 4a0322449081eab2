"""The sequential model of a secret or a config file: a register whose version counts the changes of its value."""

import math
from collections.abc import Iterator
from dataclasses import dataclass
from typing import NamedTuple

VALUES = ("a", "b")
"""Few values, so that many writes repeat the current value, or the one that a stale node has."""


class Register(NamedTuple):
    version: int
    value: str


INITIAL = Register(1, VALUES[0])


@dataclass(frozen=True)
class Read:
    """A successful read. `value` is None if the response has only the version, as for a secret."""

    began_s: float
    ended_s: float
    version: int
    value: str | None = None
    source: str = ""

    def apply(self, state: Register) -> Iterator[Register]:
        if self.version == state.version and self.value in (None, state.value):
            yield state

    def __str__(self) -> str:
        return f"read {self.value or 'metadata'} -> version {self.version} ({self.source})"


@dataclass(frozen=True)
class Write:
    """A write, including all retries with its idempotency key.

    Attributes:
        version: the version in the response; None if the condition failed, or the result is unknown.
        if_version: the version whose ETag was sent in If-Match.
    """

    began_s: float
    ended_s: float
    value: str
    version: int | None = None
    if_version: int | None = None
    source: str = ""

    def apply(self, state: Register) -> Iterator[Register]:
        if self.if_version in (None, state.version):
            after = Register(state.version + (self.value != state.value), self.value)
            if self.version == after.version or math.isinf(self.ended_s):
                yield after
        elif self.version is None:
            yield state

    def __str__(self) -> str:
        condition = "" if self.if_version is None else f" if version {self.if_version}"
        failure = "unknown" if math.isinf(self.ended_s) else "412"
        return (
            f"write {self.value}{condition} -> {f'version {self.version}' if self.version else failure} ({self.source})"
        )
