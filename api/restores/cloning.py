"""Clones a stack by preparing its restore into another, isolated namespace."""

from collections.abc import Iterator, Mapping

import msgspec
from msgspec.structs import replace

from api.deploy_engine.adapt import clone_isolation
from api.dispatch.call import Call
from api.http.errors import Conflict, NotFound
from api.restores.submission import collect_live_contents, load_recovery_point, make_restore
from consensus.model.app_spec import STACK_LABEL
from consensus.model.clone import Clone
from consensus.model.namespace import strip_namespace
from consensus.model.node import format_node_ids
from consensus.model.operation import OperationStep
from consensus.model.restore import Restore, RestoreSource, VolumeRestore
from consensus.model.service import Service
from consensus.model.stack_backup_contents import SavedData, StackContents
from consensus.model.stack_rendering import Rendering, StoredSource
from consensus.model.stack_settings import SETTINGS_SECRET, decode_settings, encode_settings
from consensus.model.volume import Volume
from consensus.model.volume_group import VolumePolicy
from consensus.model.workload import WorkloadSpec
from consensus.queries.backups import stack_backups
from consensus.queries.backups.clones import is_namespace_in_use
from consensus.queries.network.isolation_needs import UNGUARDED_LABEL, allows_unisolated_workloads
from consensus.queries.operations.operation_conflicts import find_conflicting_claim
from consensus.queries.volumes.copy_records import list_tasks_using_volume
from consensus.queries.volumes.volume_groups import is_in_pool
from consensus.store.state import State


async def prepare_clone(call: Call, clone: Clone, point: str | None) -> Restore:
    """Prepare the restore that creates a clone. Raises ApiError.

    The data comes from a recovery point (a stack backup), or from the live volumes if the stack has none.
    """
    state, stack = call.state, clone.source
    exists = is_namespace_in_use(state, stack)
    if not exists and state.backup_policy is None:
        raise NotFound(f"there is no stack {stack!r}")
    if point is not None or not exists or stack_backups.get_stack_backup_state(state, stack).last_good is not None:
        found = await load_recovery_point(call, stack, point)
        source, contents, volumes, warnings = found.source, found.contents, found.volumes, found.warnings
        if point is None and found.doubt:
            # A clone replaces no data, so a warning is enough where a restore refuses.
            warnings += (found.doubt,)
    else:
        live = _list_live_volumes(state, stack)
        source, contents = RestoreSource(stack=stack, at_s=call.now_s), await collect_live_contents(call, stack)
        volumes = tuple(
            VolumeRestore(name=strip_namespace(each.name), source="snapshot", origin=each.name) for each in live
        )
        warnings = tuple(_warn_about_live_copy(state, live))
    contents, notes = rewrite_contents_for_clone(contents, clone.namespace)
    notes += _check_clone_isolation(state, clone.namespace)
    return make_restore(
        call, kind="clone", source=source, contents=contents, volumes=volumes, warnings=[*warnings, *notes]
    )


def rewrite_contents_for_clone(contents: StackContents, target: str) -> tuple[StackContents, list[str]]:
    """Return `contents` rewritten for a clone in namespace `target`, and warnings about what was left out. Pure.

    Only the fields that are named here are copied, so a new field cannot silently connect a clone to production.
    """
    prefix, production = f"{contents.namespace}_", list(contents.apps.values())

    def relabel(labels: Mapping[str, str]) -> dict[str, str]:
        return {key: target if key == STACK_LABEL else value for key, value in labels.items()}

    def move[W: WorkloadSpec](spec: W) -> W:
        networks = [f"{target}_{each[len(prefix) :]}" if each.startswith(prefix) else each for each in spec.networks]
        return replace(spec, namespace=target, labels=relabel(spec.labels), networks=networks)

    def isolate[R: (StackContents, Rendering, StoredSource)](saved: R) -> R:
        apps = {name: move(clone_isolation.isolate_cloned_app(spec, production)) for name, spec in saved.apps.items()}
        return replace(
            saved,
            apps=apps,
            jobs={name: move(clone_isolation.isolate_cloned_job(spec)) for name, spec in saved.jobs.items()},
        )

    rendering = contents.rendering
    if rendering is not None:
        unapplied = tuple(each for each in rendering.unapplied if each.kind != "domain")
        source = replace(isolate(rendering.source), volume_policies={})
        rendering = replace(isolate(rendering), source=source, unapplied=unapplied)
    workloads = isolate(contents)
    volumes = {
        name: replace(clone_isolation.isolate_cloned_volume(volume), namespace=target, labels=relabel(volume.labels))
        for name, volume in contents.volumes.items()
    }
    pooled = {name for name, policy in contents.volume_policies.items() if policy.needs_storage_pool}
    isolated = StackContents(
        namespace=target,
        apps=workloads.apps,
        jobs=workloads.jobs,
        volumes=volumes,
        volume_policies={
            name: VolumePolicy(volume=name, pooled=name in pooled)
            for name, each in volumes.items()
            if each.type == "local"
        },
        secrets={
            name: replace(_drop_domains_from_settings(name, saved), labels=relabel(saved.labels))
            for name, saved in contents.secrets.items()
        },
        configs={name: replace(saved, labels=relabel(saved.labels)) for name, saved in contents.configs.items()},
        services={name: _isolate_service(service, target) for name, service in contents.services.items()},
        images=contents.images,
        anonymous_volumes=contents.anonymous_volumes,
        databases=contents.databases,
        stopped=contents.stopped,
        pauses=contents.pauses and tuple(name for name in contents.pauses if name in workloads.apps),
        finished=contents.finished,
        confined=contents.confined,
        deploy=contents.deploy,
        completed=contents.completed,
        interrupted=contents.interrupted,
        rendering=rendering,
        migrations=contents.migrations,
    )
    notes = [
        note
        for pair in zip(contents.workloads, isolated.workloads, strict=True)
        for note in clone_isolation.describe_isolation_changes(*pair)
    ]
    notes += (
        note for volume in contents.volumes.values() for note in clone_isolation.describe_volume_isolation(volume)
    )
    omitted = [*contents.omitted, *(f"network policy {name}" for name in contents.policies)]
    omitted += (
        f"the external endpoints of service {name}" for name, each in contents.services.items() if each.endpoints
    )
    return isolated, [*map(str, notes), *([f"not cloned: {', '.join(omitted)}"] if omitted else [])]


def _drop_domains_from_settings(name: str, saved: SavedData) -> SavedData:
    """Remove the domains from a stack's saved settings.

    Otherwise the clone's next deploy would serve production's domains as soon as production stops serving them.
    """
    if name != SETTINGS_SECRET:
        return saved
    try:
        values = [encode_settings(decode_settings(each.value).without_routes()) for each in saved.versions]
    except msgspec.DecodeError:
        raise Conflict(f"secret {name} does not contain the stack's settings, so a clone cannot be isolated") from None
    versions = (replace(each, value=value) for each, value in zip(saved.versions, values, strict=True))
    return replace(saved, versions=tuple(versions))


def _isolate_service(service: Service, target: str) -> Service:
    ports = [replace(port, host_port=None, mode="ingress") for port in service.ports]
    return replace(service, namespace=target, ports=ports, endpoints=[])


def _list_live_volumes(state: State, stack: str) -> list[Volume]:
    volumes = stack_backups.list_volumes_to_back_up(state, stack)
    unreadable = (stack_backups.explain_unreadable_volume(state, each) for each in volumes)
    claim = find_conflicting_claim(state, OperationStep.STACK_BACKUP, stack)
    if obstacle := ("" if claim is None else claim.explain_refusal()) or next(filter(None, unreadable), ""):
        raise Conflict(f"stack {stack!r} has no backup, and cannot be copied now: {obstacle}")
    return volumes


def _warn_about_live_copy(state: State, volumes: list[Volume]) -> Iterator[str]:
    used = [each.name for each in volumes if list_tasks_using_volume(state, each.name)]
    if len(used) > 1 or not all(is_in_pool(state, name) for name in used):
        yield (
            "the stack has no backup, so its volumes are copied while it runs, and the copy may be inconsistent;"
            " back it up or stop it first to avoid that"
        )


def _check_clone_isolation(state: State, target: str) -> list[str]:
    """Return a warning if the clone may run without isolation. Raises Conflict if it could not run at all."""
    nodes = [node for node in state.nodes.values() if node.tasks_count_as_alive]
    if exempt := [node.id for node in nodes if not node.filters_packets and allows_unisolated_workloads(node, target)]:
        return [f"the clone is not isolated on {format_node_ids(exempt)}, because of the label {UNGUARDED_LABEL}"]
    if not any(node.filters_packets for node in nodes):
        raise Conflict(
            "a clone needs the overlay network for its isolation, and no node has it. To run it without isolation,"
            f" an admin can add {target} to a node's label {UNGUARDED_LABEL}"
        )
    return []
