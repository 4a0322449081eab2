"""Applies commands for cloud providers, and for the machines that the cluster provisions through them."""

from msgspec.structs import replace

from consensus.apply import generic_rows
from consensus.apply.draft import Draft
from consensus.commands import (
    CreateCloudMachine,
    CreateCloudProvider,
    DeleteCloudMachine,
    DeleteCloudProvider,
    ForgetCloudMachine,
    ReportCloudMachine,
    UpdateCloudProvider,
)
from consensus.log.feature_levels import FINDINGS
from consensus.model.cloud_machine import CloudMachine, MachinePhase
from consensus.model.cloud_provider import CloudProvider
from consensus.model.event import EventType
from consensus.model.join_token import JoinToken
from consensus.model.namespace import DEFAULT, split
from consensus.outcomes import AnyOutcome, Done, Refusal, conflict, invalid, not_found
from consensus.queries.namespace_authorization import make_namespace_lookup
from consensus.store.name_resolution import find_or_make_row_key


def create_provider(draft: Draft, command: CreateCloudProvider) -> AnyOutcome:
    return _check_secret_exists(draft, command.row) or generic_rows.create(draft, command)


def update_provider(draft: Draft, command: UpdateCloudProvider) -> AnyOutcome:
    new, old = command.row, draft.state.cloud_providers.get(command.row.name)
    machines, addresses = _list_provider_machines(draft, new.name), _format_floating_addresses(draft, new.name)
    for field in ("provider_type", "region", "project"):
        if old is not None and machines and getattr(new, field) != getattr(old, field):
            return conflict(f"{field}: cannot change, because the provider has machines: {', '.join(machines)}")
        if old is not None and addresses and getattr(new, field) != getattr(old, field):
            return conflict(f"{field}: cannot change, because the provider has floating addresses: {addresses}")
    return _check_secret_exists(draft, new) or generic_rows.update(draft, command)


def delete_provider(draft: Draft, command: DeleteCloudProvider) -> AnyOutcome:
    if machines := _list_provider_machines(draft, command.name):
        return conflict(f"cloud provider {command.name!r} has machines, delete them first: {', '.join(machines)}")
    if pools := sorted(pool.name for pool in draft.state.node_pools.values() if pool.provider == command.name):
        return conflict(f"cloud provider {command.name!r} has node pools, delete them first: {', '.join(pools)}")
    if addresses := _format_floating_addresses(draft, command.name):
        return conflict(f"cloud provider {command.name!r} has floating addresses, delete them first: {addresses}")
    return generic_rows.delete(draft, command)


def _format_floating_addresses(draft: Draft, provider: str) -> str:
    return ", ".join(sorted(row.address for row in draft.state.addresses.values() if row.provider == provider))


def _list_provider_machines(draft: Draft, provider: str) -> list[str]:
    machines = draft.state.cloud_machines.values()
    return sorted(
        machine.name
        for machine in machines
        if machine.spec.provider == provider and machine.phase is not MachinePhase.FAILED
    )


def _check_secret_exists(draft: Draft, provider: CloudProvider) -> Refusal | None:
    if not provider.secret:
        return None
    namespace, name = split(provider.secret)
    if (
        find_or_make_row_key(make_namespace_lookup(draft.state, "secrets"), namespace or DEFAULT, name)
        in draft.state.secrets
    ):
        return None
    return invalid(f"secret: there is no secret {provider.secret!r}")


def create_machine(draft: Draft, command: CreateCloudMachine) -> AnyOutcome:
    """Register a machine to be provisioned, replacing any failed machine of the same name."""
    machine, state = command.machine, draft.state
    if machine.spec.provider not in state.cloud_providers:
        return not_found("cloud provider", machine.spec.provider)
    if machine.pool and (refusal := _check_pool_capacity(draft, machine.pool)) is not None:
        return refusal
    known = state.cloud_machines.get(machine.name)
    if known is not None and known.phase is not MachinePhase.FAILED:
        return conflict(f"machine {machine.name!r} already exists")
    if command.token is not None:
        draft.put(command.token)
    _store_machine_and_emit(draft, machine)
    return Done()


def _check_pool_capacity(draft: Draft, name: str) -> Refusal | None:
    """Return a refusal if the node pool is missing or full. This holds even if a leader acts on stale state."""
    pool = draft.state.node_pools.get(name)
    if pool is None:
        return not_found("node pool", name)
    machines = [machine for machine in draft.state.cloud_machines.values() if machine.pool == name and machine.counts]
    return conflict(f"node pool {name!r} has {len(machines)} machines already") if len(machines) >= pool.max else None


def record_machine_phase(draft: Draft, command: ReportCloudMachine) -> AnyOutcome:
    machine = draft.state.cloud_machines.get(command.name)
    if machine is None or machine.operation != command.operation:
        return not_found("machine", command.name)
    # A machine that is being deleted stays in that phase, even if the leader now reports its creation.
    leaves = machine.phase is MachinePhase.DELETING and command.phase is not MachinePhase.FAILED
    phase = machine.phase if leaves else command.phase
    if phase is MachinePhase.FAILED:
        _revoke_join_token(draft, machine)
    _store_machine_and_emit(
        draft,
        replace(
            machine,
            phase=phase,
            instance_id=command.instance_id or machine.instance_id,
            zone=command.zone or machine.zone,
            message=command.message or machine.message,
            stage=command.stage or machine.stage,
        ),
    )
    return Done()


def request_machine_deletion(draft: Draft, command: DeleteCloudMachine) -> AnyOutcome:
    machine = draft.state.cloud_machines.get(command.name)
    if machine is None:
        return not_found("machine", command.name)
    if machine.phase is MachinePhase.FAILED:
        draft.delete(CloudMachine, machine.name)
        return Done()
    _revoke_join_token(draft, machine)
    if command.failed and draft.state.feature_level >= FINDINGS:
        machine = replace(machine, failure=command.reason)
    _store_machine_and_emit(
        draft,
        replace(
            machine,
            phase=MachinePhase.DELETING,
            message=command.reason or machine.message,
            force=command.force or machine.force,
            failed=command.failed or machine.failed,
        ),
    )
    return Done()


def delete_machine_record(draft: Draft, command: ForgetCloudMachine) -> AnyOutcome:
    machine = draft.state.cloud_machines.get(command.name)
    if machine is None or machine.operation != command.operation:
        return not_found("machine", command.name)
    _revoke_join_token(draft, machine)
    draft.delete(CloudMachine, machine.name)
    draft.emit_event(EventType.CLOUD_MACHINE_DELETED, [f"cloud-machine/{machine.name}"], name=machine.name)
    return Done()


def _store_machine_and_emit(draft: Draft, machine: CloudMachine) -> None:
    known = draft.state.cloud_machines.get(machine.name)
    if known is None or known.phase is not machine.phase:
        machine = replace(machine, phase_since_s=draft.time_s)
        event = {
            MachinePhase.PENDING: EventType.CLOUD_MACHINE_REQUESTED,
            MachinePhase.CREATED: EventType.CLOUD_MACHINE_CREATED,
            MachinePhase.FAILED: EventType.CLOUD_MACHINE_FAILED,
        }.get(machine.phase)
        if event is not None:
            about = [f"cloud-machine/{machine.name}"]
            draft.emit_event(event, about, name=machine.name, provider=machine.spec.provider, message=machine.message)
    draft.put(machine)


def _revoke_join_token(draft: Draft, machine: CloudMachine) -> None:
    if machine.joining is not None and machine.joining.token_id in draft.state.join_tokens:
        draft.delete(JoinToken, machine.joining.token_id)
