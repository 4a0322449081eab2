"""Histories of reads and writes of the Raft log's test registers, and a check whether they are linearizable."""

import math
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from typing import Literal

from tests.support.linearizability.checker import describe_violation, find_violation


@dataclass(frozen=True)
class Operation:
    """A read or write. `ended_s` is infinite for a write with an unknown outcome. Written values are unique."""

    kind: Literal["read", "write"]
    value: str | None
    began_s: float
    ended_s: float = math.inf
    where: str = ""

    def apply(self, state: str | None) -> Iterator[str | None]:
        if self.kind == "write" or self.value == state:
            yield self.value

    def __str__(self) -> str:
        return f"{self.kind} {self.value} at {self.where}"


@dataclass
class History:
    """Operations by key."""

    operations: dict[str, list[Operation]] = field(default_factory=dict)

    def add(self, key: str, operation: Operation) -> None:
        self.operations.setdefault(key, []).append(operation)

    def __len__(self) -> int:
        return sum(map(len, self.operations.values()))

    def violations(self) -> list[str]:
        """A description of each key whose history is not linearizable."""
        descriptions = []
        for key, operations in self.operations.items():
            if (violation := find_violation(relevant(operations), None)) is not None:
                descriptions.append(f"{key}: {describe_violation(relevant(operations), violation)}")
        return descriptions


def relevant(operations: Iterable[Operation]) -> list[Operation]:
    """The operations without writes of unknown outcome whose value was never read: they do not affect the result."""
    operations = list(operations)
    read = {operation.value for operation in operations if operation.kind == "read"}
    return [o for o in operations if not (o.kind == "write" and math.isinf(o.ended_s) and o.value not in read)]
