"""Cloud providers, and the machines that the cluster creates there."""

from __future__ import annotations

from consensus.commands.base import Command, CreateRow, DeleteRow, UpdateRow
from consensus.model.cloud_machine import CloudMachine, MachinePhase, MachineStage
from consensus.model.cloud_provider import CloudProvider
from consensus.model.join_token import JoinToken


class CreateCloudProvider(CreateRow[CloudProvider], frozen=True):
    pass


class UpdateCloudProvider(UpdateRow[CloudProvider], frozen=True):
    pass


class DeleteCloudProvider(DeleteRow[CloudProvider], frozen=True):
    pass


class CreateCloudMachine(Command, frozen=True):
    """The leader then asks the provider for it. `token`: the join token of `machine.joining`."""

    machine: CloudMachine
    token: JoinToken | None = None


class ReportCloudMachine(Command, frozen=True):
    """What the leader has learnt of the machine of `operation`. Empty texts change nothing."""

    name: str
    operation: str
    phase: MachinePhase
    instance_id: str = ""
    zone: str = ""
    message: str = ""
    stage: MachineStage | None = None


class DeleteCloudMachine(Command, frozen=True):
    """The leader drains the machine's node and deletes the machine. A failed machine is only forgotten.

    Attributes:
        force: without the drain.
        reason: shown until the machine is gone.
        failed: whether it stays as a failed machine for a day, so that its pool knows.
    """

    name: str
    force: bool = False
    reason: str = ""
    failed: bool = False


class ForgetCloudMachine(Command, frozen=True):
    """The machine of `operation` does not exist any more."""

    name: str
    operation: str
