"""The progress events that a deploy reports to its caller."""

from collections.abc import Callable

from msgspec import Struct


class DeployWarning(Struct, frozen=True):
    """A warning: the deploy continues, but does something that the user may not expect."""

    text: str


class Notice(Struct, frozen=True):
    """An informational message, such as a list of the files that are copied to a volume."""

    text: str


class CloneStarted(Struct, frozen=True):
    """A build context is being cloned from a Git repository."""

    url: str


class BuildStarted(Struct, frozen=True):
    service: str
    image: str


class BuildsFinished(Struct, frozen=True):
    """All images of a project are built."""


class OutputLine(Struct, frozen=True):
    """A line of output from Git or from the image builder."""

    text: str


Event = DeployWarning | Notice | CloneStarted | BuildStarted | BuildsFinished | OutputLine
Report = Callable[[Event], None]


def ignore_event(event: Event) -> None:
    """Discard an event.

    Use this `Report` for requests that have no events, or whose events a later request repeats.
    """
