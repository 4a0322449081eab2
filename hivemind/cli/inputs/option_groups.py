"""Groups of flags that several commands have."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, TypeVar

F = TypeVar("F")


def combine_options(options: Sequence[Callable[[Any], Any]]) -> Callable[[F], F]:
    """Return one decorator for all `options`. The help shows them in their order."""

    def decorate(command: F) -> F:
        for option in reversed(options):
            command = option(command)
        return command

    return decorate
