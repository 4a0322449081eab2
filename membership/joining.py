"""Tracks in-progress `Membership.join` calls until each peer has responded or failed."""

from collections.abc import Iterable, Mapping

import msgspec
import trio

from membership.effects import JoinOutcome


class JoinReport(msgspec.Struct, frozen=True):
    """The result of a join: which peers succeeded and which failed."""

    joined: tuple[str, ...]
    failed: Mapping[str, str]
    """The failure reason, by peer name."""


class Joining(msgspec.Struct):
    """State of one in-progress `Membership.join` call."""

    waiting: set[str]
    joined: list[str]
    failed: dict[str, str]
    done: trio.Event


class Joins:
    """All in-progress `Membership.join` calls."""

    def __init__(self) -> None:
        self._joins: list[Joining] = []

    def begin(self, names: Iterable[str]) -> Joining:
        """Register a join that waits for these peers. The caller must always pass the result to `end`."""
        joining = Joining(set(names), [], {}, trio.Event())
        self._joins.append(joining)
        return joining

    def end(self, joining: Joining) -> None:
        """Unregister a join."""
        self._joins.remove(joining)

    def outcome(self, outcome: JoinOutcome) -> None:
        """Record one peer's result in every join that is waiting for that peer."""
        for joining in self._joins:
            if outcome.peer in joining.waiting:
                joining.waiting.remove(outcome.peer)
                if outcome.error is None:
                    joining.joined.append(outcome.peer)
                else:
                    joining.failed[outcome.peer] = outcome.error
                if not joining.waiting:
                    joining.done.set()

    def abandon(self) -> None:
        """Fail all pending peers and wake all joins, because this member has stopped."""
        for joining in self._joins:
            joining.failed.update(dict.fromkeys(joining.waiting, "this member stopped"))
            joining.waiting.clear()
            joining.done.set()
