"""API views of cloud machines, combining the providers' listings with the cluster's own records."""

from collections.abc import Iterator, Mapping

from msgspec import Struct

from api.interfaces.cloud_types import FoundInstances, Instance
from consensus.encoding.timestamp import format_utc
from consensus.model.cloud_machine import CloudMachine, MachineJoinStage, MachinePhase
from consensus.store.state import State


class CloudInstanceItem(Struct, frozen=True, kw_only=True):
    """A machine at a cloud provider.

    Attributes:
        id: the provider's ID for the machine. Empty until the provider has created it.
        provider: the name of the cloud provider.
        state: ``pending``, ``running``, ``stopping``, ``stopped``, ``deleting``, ``failed`` or ``unknown``.
        created_at: null if the provider does not report it.
        managed: whether the cluster created the machine. Other machines can only be listed.
        node_id: the machine's node ID, or null if it has not joined the cluster.
        pool: the node pool that it belongs to.
        stage: its progress in joining the cluster: ``installing``, ``install_failed``, ``installed`` or ``joined``.
            Null before its first report, and for machines that the cluster did not create.
        message: why it failed, or what it is waiting for.
    """

    id: str
    name: str
    provider: str
    region: str
    zone: str
    instance_type: str
    public_ip: str
    private_ip: str
    state: str
    created_at: str | None
    tags: dict[str, str]
    managed: bool
    node_id: str | None
    pool: str
    stage: str | None = None
    message: str


def list_instance_items(state: State, found: FoundInstances, provider: str = "") -> Iterator[CloudInstanceItem]:
    """Yield the machines that providers list, then the cluster's own machines that are missing from the lists.

    If `provider` is given, only that provider's missing machines are added.
    """
    cluster = "" if state.cluster is None else state.cluster.id
    own = {machine.operation: machine for machine in state.cloud_machines.values()}
    listed = set()
    for name, instances in found.instances.items():
        for instance in instances:
            machine = own.get(instance.operation) if instance.cluster == cluster else None
            listed.add(instance.operation)
            yield make_instance_item(state, name, machine, instance)
    troubles = {trouble.provider: trouble.message for trouble in found.troubles}
    for machine in own.values():
        if machine.operation not in listed and provider in ("", machine.spec.provider):
            yield make_instance_item_from_record(state, machine, troubles)


def make_instance_item_from_record(
    state: State, machine: CloudMachine, troubles: Mapping[str, str] = {}
) -> CloudInstanceItem:
    """Return the view of a cluster-created machine from the cluster's records alone, without provider data."""
    provider = state.cloud_providers.get(machine.spec.provider)
    instance = Instance(
        id=machine.instance_id,
        name=machine.name,
        region="" if provider is None else provider.region,
        zone=machine.zone or machine.spec.zone,
        instance_type=machine.spec.instance_type,
        state="pending" if machine.phase is MachinePhase.PENDING else "unknown",
        created_at=format_utc(machine.created_at_s),
        tags=machine.spec.tags,
    )
    return make_instance_item(state, machine.spec.provider, machine, instance, troubles.get(machine.spec.provider, ""))


def make_instance_item(
    state: State, provider: str, machine: CloudMachine | None, instance: Instance, trouble: str = ""
) -> CloudInstanceItem:
    """Return the view of a cloud instance. `machine` is its row if the cluster created it, and otherwise None."""
    words = {MachinePhase.FAILED: "failed", MachinePhase.DELETING: "deleting"}
    joined = machine is not None and machine.node_id in state.nodes
    stage = MachineJoinStage.JOINED if joined else None if machine is None else machine.find_join_stage()
    return CloudInstanceItem(
        id=instance.id,
        name=instance.name if machine is None else machine.name,
        provider=provider,
        region=instance.region,
        zone=instance.zone,
        instance_type=instance.instance_type,
        public_ip=instance.public_ip,
        private_ip=instance.private_ip,
        state=instance.state if machine is None else words.get(machine.phase, instance.state),
        created_at=instance.created_at or None,
        tags=instance.tags,
        managed=machine is not None,
        node_id=machine.node_id if machine is not None and joined else None,
        pool="" if machine is None else machine.pool,
        stage=None if stage is None else stage.value,
        message=trouble if machine is None else machine.message or trouble,
    )
