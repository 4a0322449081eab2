"""Raft commands for the steps of adopting a running Docker Compose project into a stack.

`deploy` is the id of the adopting deploy. The project's node may safely repeat each command.
"""

from consensus.commands.base import Command
from consensus.model.compose_adoption import AdoptedContainer


class ReportAdoptionProgress(Command, frozen=True):
    deploy: str
    copied_bytes: int
    total_bytes: int


class StopAdoptedProject(Command, frozen=True):
    """Record the project's containers and their restart policies. The node may change them only after this."""

    deploy: str
    containers: tuple[AdoptedContainer, ...]


class BindAdoptedVolumes(Command, frozen=True):
    """Bind the finished copies of the project's data to their new volumes, which lets the deploy start."""

    deploy: str


class AbortAdoption(Command, frozen=True):
    """Roll back the adopting deploy. Rejected once the volumes are bound."""

    deploy: str
    reason: str


class RevertAdoption(Command, frozen=True):
    """Record that the node has restored the original Compose project. `problem` says what it could not restore."""

    deploy: str
    problem: str = ""


class DeleteAdoption(Command, frozen=True):
    """Delete the history of a stack that consists only of a failed adoption."""

    stack: str
