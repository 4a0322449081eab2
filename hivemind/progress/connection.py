"""The connection interface needed by the functions that wait for deploys and print their progress."""

from typing import Protocol

from hivemind.deploying.connection import Connection


class OutputConnection(Connection, Protocol):
    """A cluster `Connection` that also knows the user's output format."""

    @property
    def output(self) -> str:
        """The output format: ``table`` for people, or a machine-readable format."""
