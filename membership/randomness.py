"""The random generator interface that the SWIM state machine uses. `random.Random` implements it.

The caller supplies the generator, so that a seed reproduces a simulation.
"""

from collections.abc import MutableSequence, Sequence
from typing import Any, Protocol


class Randomness(Protocol):
    """The subset of `random.Random` that the protocol uses."""

    def random(self) -> float: ...
    def randrange(self, start: int, /) -> int: ...
    def sample[T](self, population: Sequence[T], k: int) -> list[T]: ...
    def shuffle(self, x: MutableSequence[Any]) -> None: ...
