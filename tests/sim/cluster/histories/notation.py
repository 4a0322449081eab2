"""The text of a history, such as `3 copies+ seed=7; deploy slow; until migrating; drain data`.

The header has the number of nodes, the kind of volume, `+` if the first version has a migration, `git` if each deploy
is a push, `port` if `web` exposes `$PORT` and serves the saved domains, `folder` or `host-path` if two further stacks
mount that (see `neighbours`), the starting state unless the first version serves (see `STARTS`), and the seed of the
simulation.

Each step is a command (see `commands` and `faults`), or one of these:

| step | waits |
| --- | --- |
| `wait N` | for N seconds |
| `until PHASE` | until the cluster is in this phase (see `phases`), or no operation is left that could reach it |
| `heal` | for the recovery that is promised during the faults, and then ends them |
| `advice` | as `settle`, then follows the stack's next steps until there are none |
| `own-source` | as `settle`, then redeploys the stack's own source, and checks what that changes |
| `settle` | as `heal`, then until all operations have ended, and then checks the stack |
"""

import re
from dataclasses import dataclass

Step = tuple[str, ...]
"""A name and its arguments."""

VOLUME_KINDS = ("plain", "pooled", "copies")
SOURCES = ("folder", "host-path")
STARTS = ("empty", "invalid", "broken", "needy")
"""Nothing is deployed yet, or the first deploy has failed, because the project has this edit."""
_HEADER = re.compile(
    rf"([13]) ({'|'.join(VOLUME_KINDS)})(\+?)( git)?( port)?(?: ({'|'.join(SOURCES)}))?"
    rf"(?: ({'|'.join(STARTS)}))?(?: seed=(\d+))?"
)


@dataclass(frozen=True)
class History:
    nodes: int
    volume: str
    has_migration: bool
    steps: tuple[Step, ...]
    seed: int = 0
    is_git: bool = False
    start: str = ""
    has_port: bool = False
    source: str = ""

    def __str__(self) -> str:
        header = (
            f"{self.nodes} {self.volume}{'+' * self.has_migration}" + " git" * self.is_git + " port" * self.has_port
        )
        header += f" {self.source}" * bool(self.source)
        header += f" {self.start}" * bool(self.start) + f" seed={self.seed}" * bool(self.seed)
        return "; ".join([header, *map(" ".join, self.steps)])


def parse_steps(text: str) -> tuple[Step, ...]:
    return tuple(tuple(step.split()) for step in text.split(";") if step.strip())


def parse_history(text: str) -> History:
    header, _, steps = text.partition(";")
    if (found := _HEADER.fullmatch(header.strip())) is None:
        raise ValueError(f"expected a header such as '1 plain' or '3 copies+ git empty seed=7', got {header!r}")
    nodes, volume, plus, git, port, source, start, seed = found.groups("")
    return History(
        int(nodes), volume, bool(plus), parse_steps(steps), int(seed or 0), bool(git), start, bool(port), source
    )
