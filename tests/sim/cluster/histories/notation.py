"""The text of a history, such as `3 copies+ seed=7; deploy slow; until migrating; drain data`.

The header has the number of nodes, the kind of volume, `+` if the first version has a migration, and the seed of the
simulation. Each step is a command (see `commands` and `faults`), or one of these:

| step | waits |
| --- | --- |
| `wait N` | for N seconds |
| `until PHASE` | until the cluster is in this phase (see `phases`), or no operation is left that could reach it |
| `heal` | for the recovery that is promised during the faults, and then ends them |
| `settle` | as `heal`, then until all operations have ended, and then checks the stack |
"""

from __future__ import annotations

import re
from dataclasses import dataclass

Step = tuple[str, ...]
"""A name and its arguments."""

VOLUME_KINDS = ("plain", "pooled", "copies")
_HEADER = re.compile(rf"([13]) ({'|'.join(VOLUME_KINDS)})(\+?)(?: seed=(\d+))?")


@dataclass(frozen=True)
class History:
    nodes: int
    volume: str
    has_migration: bool
    steps: tuple[Step, ...]
    seed: int = 0

    def __str__(self) -> str:
        header = f"{self.nodes} {self.volume}{'+' * self.has_migration}" + f" seed={self.seed}" * bool(self.seed)
        return "; ".join([header, *map(" ".join, self.steps)])


def parse_steps(text: str) -> tuple[Step, ...]:
    return tuple(tuple(step.split()) for step in text.split(";") if step.strip())


def parse_history(text: str) -> History:
    header, _, steps = text.partition(";")
    if (found := _HEADER.fullmatch(header.strip())) is None:
        raise ValueError(f"expected a header such as '1 plain' or '3 copies+ seed=7', got {header!r}")
    return History(int(found[1]), found[2], bool(found[3]), parse_steps(steps), int(found[4] or 0))
