"""The progress that a deploy reports to its caller."""

from __future__ import annotations

from collections.abc import Callable

from msgspec import Struct


class DeployWarning(Struct, frozen=True):
    """The deploy continues, but does something that the user may not expect."""

    text: str


class Notice(Struct, frozen=True):
    """A fact that needs no action, such as the files that are copied to a volume."""

    text: str


class CloneStarted(Struct, frozen=True):
    """The context of a build is being cloned."""

    url: str


class BuildStarted(Struct, frozen=True):
    service: str
    image: str


class OutputLine(Struct, frozen=True):
    """A line from git or from the builder."""

    text: str


Event = DeployWarning | Notice | CloneStarted | BuildStarted | OutputLine
Report = Callable[[Event], None]


def ignore(event: Event) -> None:
    """The `Report` of a request whose events a later one repeats, or that has none."""
