"""The steps of adopting a compose project. `deploy` is the id of the deploy. The project's node may repeat each."""

from __future__ import annotations

from consensus.commands.base import Command
from consensus.model.adoption import AdoptedContainer


class ReportAdoptionProgress(Command, frozen=True):
    deploy: str
    copied_bytes: int
    total_bytes: int


class StopAdoptedProject(Command, frozen=True):
    """Records the containers with their restart policies. Only then may the node change them."""

    deploy: str
    containers: tuple[AdoptedContainer, ...]


class BindAdoptedVolumes(Command, frozen=True):
    """Makes the finished copies the data of their volumes, which lets the deploy start."""

    deploy: str


class AbortAdoption(Command, frozen=True):
    """Rolls the deploy back. Refused once the volumes are bound."""

    deploy: str
    reason: str


class RevertAdoption(Command, frozen=True):
    """Records that the node has restored the project. `problem` says what it could not restore."""

    deploy: str
    problem: str = ""


class DeleteAdoption(Command, frozen=True):
    """Deletes the history of a stack that has nothing but a failed adoption."""

    stack: str
