"""Combine click options into groups that several commands can share."""

from collections.abc import Callable, Sequence
from typing import Any


def combine_options[F](options: Sequence[Callable[[Any], Any]]) -> Callable[[F], F]:
    """Return one decorator that applies all `options`. The help lists them in the given order."""

    def decorate(command: F) -> F:
        for option in reversed(options):
            command = option(command)
        return command

    return decorate
