"""What a wait needs of its caller."""

from __future__ import annotations

from typing import Protocol

from hivemind.deploying.connection import Connection


class OutputConnection(Connection, Protocol):
    """A connection whose results are printed."""

    @property
    def output(self) -> str:
        """``table`` for people, or a format for programs."""
