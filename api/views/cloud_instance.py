"""Machines at cloud providers, with what the cluster knows of its own ones."""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from msgspec import Struct

from api.interfaces.cloud_instance import FoundInstances, Instance
from consensus.encoding.timestamp import format_utc
from consensus.model.cloud_machine import CloudMachine, MachinePhase, MachineStage
from consensus.store.state import State


class CloudInstanceItem(Struct, frozen=True, kw_only=True):
    """A machine at a cloud provider.

    Attributes:
        id: the provider's; empty until it has created the machine.
        provider: the name of the CloudProvider.
        state: ``pending``, ``running``, ``stopping``, ``stopped``, ``deleting``, ``failed`` or ``unknown``.
        created_at: null if the provider does not say.
        managed: whether the cluster has created it. Others can only be listed.
        node_id: the node that it has become; null if it has not joined.
        pool: the node pool that it belongs to.
        stage: how far it is on its way to a node: ``installing``, ``install_failed``, ``installed`` or ``joined``;
            null before its first report, and if the cluster has not created it.
        message: why it failed, or what it waits for.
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


def instance_items(state: State, found: FoundInstances, provider: str = "") -> Iterator[CloudInstanceItem]:
    """The machines that providers list, and the cluster's own ones that they do not list. `provider`: only its."""
    cluster = "" if state.cluster is None else state.cluster.id
    own = {machine.operation: machine for machine in state.cloud_machines.values()}
    listed = set()
    for name, instances in found.instances.items():
        for instance in instances:
            machine = own.get(instance.operation) if instance.cluster == cluster else None
            listed.add(instance.operation)
            yield instance_item(state, name, machine, instance)
    troubles = {trouble.provider: trouble.message for trouble in found.troubles}
    for machine in own.values():
        if machine.operation not in listed and provider in ("", machine.spec.provider):
            yield own_item(state, machine, troubles)


def own_item(state: State, machine: CloudMachine, troubles: Mapping[str, str] = {}) -> CloudInstanceItem:
    """A machine of the cluster as it is known without its provider."""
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
    return instance_item(state, machine.spec.provider, machine, instance, troubles.get(machine.spec.provider, ""))


def instance_item(
    state: State, provider: str, machine: CloudMachine | None, instance: Instance, trouble: str = ""
) -> CloudInstanceItem:
    """`machine`: the row of an instance that the cluster has created."""
    words = {MachinePhase.FAILED: "failed", MachinePhase.DELETING: "deleting"}
    joined = machine is not None and machine.node_id in state.nodes
    stage = MachineStage.JOINED if joined else None if machine is None else machine.find_stage()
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
