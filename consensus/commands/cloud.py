"""Raft commands that manage cloud providers and the machines that the cluster creates there."""

from consensus.commands.base import Command, CreateRow, DeleteRow, UpdateRow
from consensus.model.cloud_machine import CloudMachine, MachineJoinStage, MachinePhase
from consensus.model.cloud_provider import CloudProvider
from consensus.model.join_token import JoinToken


class CreateCloudProvider(CreateRow[CloudProvider], frozen=True):
    pass


class UpdateCloudProvider(UpdateRow[CloudProvider], frozen=True):
    pass


class DeleteCloudProvider(DeleteRow[CloudProvider], frozen=True):
    pass


class CreateCloudMachine(Command, frozen=True):
    """Record a new cloud machine, which the leader then requests from the provider.

    `token` is the join token for `machine.joining`.
    """

    machine: CloudMachine
    token: JoinToken | None = None


class ReportCloudMachine(Command, frozen=True):
    """Record what the leader has learned about the machine created by `operation`. Empty strings change nothing."""

    name: str
    operation: str
    phase: MachinePhase
    instance_id: str = ""
    zone: str = ""
    message: str = ""
    stage: MachineJoinStage | None = None


class DeleteCloudMachine(Command, frozen=True):
    """Ask the leader to drain a cloud machine's node and delete the machine. A failed machine is only forgotten.

    Attributes:
        force: whether to skip the drain.
        reason: shown until the machine is gone.
        failed: whether the machine stays listed as failed for a day, so that its pool knows of the failure.
    """

    name: str
    force: bool = False
    reason: str = ""
    failed: bool = False


class ForgetCloudMachine(Command, frozen=True):
    """Delete the record of the machine created by `operation`, because the machine no longer exists."""

    name: str
    operation: str
