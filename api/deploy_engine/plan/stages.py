"""Splits a deploy into two stages, so that the old services keep serving until the new ones are healthy.

The first stage creates and updates objects. The last stage deletes what is no longer desired, and moves domains and
ports between apps. The leader starts the last stage of an atomic deploy; otherwise the client does.
"""

from collections.abc import Callable, Mapping, Sequence
from typing import Literal

from msgspec import Struct
from msgspec.structs import replace

from api.deploy_engine.model.desired_state import DesiredObjects
from api.deploy_engine.plan.changes import PlannedChange, is_present
from api.deploy_engine.plan.route_and_port_moves import RoutesAndPorts, map_moving_routes_and_ports
from consensus.apply.name_resolution import to_user_facing_spec
from consensus.model.app_spec import AppSpec
from consensus.model.stack_checkpoint import ComingPorts
from consensus.queries.namespace_authorization import make_namespace_lookup
from consensus.queries.volumes.volume_sharing import (
    allows_concurrent_writer,
    find_sharing_in_history,
    map_writable_mounts,
)
from consensus.store.name_resolution import find_row_key
from consensus.store.state import State

Stage = Literal["first", "last"]


class DeployPlan(Struct, frozen=True):
    """A deploy plan: the changes that lead from `state` to `wanted`.

    `replan` is a blocking function that returns the changes for a different desired state.
    """

    state: State
    stack: str
    wanted: DesiredObjects
    changes: list[PlannedChange]
    replan: Callable[[DesiredObjects], list[PlannedChange]]
    warnings: Sequence[str] = ()


class FirstStage(Struct, frozen=True):
    """The first stage of a deploy. `deferred` are the plan's changes that `wanted` omits, wholly or in part."""

    wanted: DesiredObjects
    deferred: list[PlannedChange]
    coming_ports: dict[str, ComingPorts]


def plan_first_stage(
    state: State, namespace: str, wanted: DesiredObjects, planned: Sequence[PlannedChange]
) -> FirstStage | None:
    """Return the first stage of the plan for `wanted`, or None if there is nothing to defer."""
    home = make_namespace_lookup(state, "apps")
    keys = {
        each.name: find_row_key(home, namespace, each.name) for each in planned if each.kind == "app" and each.operation
    }
    stored = {name: state.apps[key].spec for name, key in keys.items() if key is not None}
    if not stored and all(each.verb != "delete" for each in planned):
        return None
    present = {name: to_user_facing_spec(state, spec) for name, spec in stored.items()}
    changing = {name: spec for name, spec in wanted.apps.items() if name in keys}
    # An app that is replaced by a job of the same name, or vice versa, must give up the name immediately.
    names = wanted.apps.keys() | wanted.jobs.keys()
    leaving = {
        name
        for name, old in present.items()
        if name not in names and _can_run_beside_successors(state, old, changing, present)
    }
    apps, held = dict(wanted.apps), RoutesAndPorts.of(*(present[name] for name in leaving))
    for name, moving in map_moving_routes_and_ports(present, changing).items():
        if name not in changing:
            continue
        # A new version may no longer listen on the old port, so only an otherwise unchanged app keeps its endpoints.
        same = replace(changing[name], routes=present[name].routes, ports=present[name].ports)
        if is_present(state, stored[name], same, is_unsized=name in wanted.unsized):
            apps[name], held = same, held | moving
    coming = {}
    for name, spec in changing.items():
        taken = (held & RoutesAndPorts.of(spec)) - RoutesAndPorts.of(present.get(name))
        if taken and apps[name] is spec:
            apps[name] = taken.remove_from(spec)
            coming[name] = _list_routed_and_published_ports(spec)
    spared = {
        (each.kind, each.name)
        for each in planned
        if each.verb == "delete" and (each.name in leaving if each.kind == "app" else each.name not in names)
    }
    changed = {("app", name) for name in changing if apps[name] is not changing[name]}
    if not (deferred := [each for each in planned if (each.kind, each.name) in spared | changed]):
        return None
    return FirstStage(replace(wanted, apps=apps, spared=wanted.spared | spared), deferred, coming)


def plan_adoption_stage(plan: DeployPlan) -> FirstStage:
    """Return the first stage of adopting a running Compose project: the apps without their ports and domains.

    They receive no traffic yet, so that a rollback loses no writes.
    """
    public = {name: spec for name, spec in plan.wanted.apps.items() if RoutesAndPorts.of(spec)}
    apps = {**plan.wanted.apps, **{name: RoutesAndPorts.of(spec).remove_from(spec) for name, spec in public.items()}}
    deferred = [each for each in plan.changes if each.kind == "app" and each.name in public]
    coming = {name: _list_routed_and_published_ports(spec) for name, spec in public.items()}
    return FirstStage(replace(plan.wanted, apps=apps), deferred, coming)


def _list_routed_and_published_ports(spec: AppSpec) -> ComingPorts:
    published = spec.published_container_ports.get("tcp", ())
    return ComingPorts(routed=sorted(spec.routed_ports), published=sorted(published))


def _can_run_beside_successors(
    state: State, old: AppSpec, changing: Mapping[str, AppSpec], present: Mapping[str, AppSpec]
) -> bool:
    """Return whether an old app can run alongside its successors.

    It cannot if they conflict over ports, devices or a volume: two databases on one volume would destroy it.
    """
    for name, new in changing.items():
        had = present.get(name)
        if old.bound_ports & new.bound_ports or (old.devices and new.devices and not (had and had.devices)):
            return False
        for volume in map_writable_mounts(old).keys() & map_writable_mounts(new):
            is_successor = (
                volume not in map_writable_mounts(had)
                or find_sharing_in_history(state, old.namespace, old.name, name, volume) == "apart"
            )
            if is_successor and not allows_concurrent_writer(old, new, volume):
                return False
    return True
