"""The API view of durable responses, which shows whether their guarantee currently holds.

A route with `durable_responses` holds back each HTTP response until the app's preceding volume writes are replicated to
a second node.
"""

from typing import Literal

from msgspec import Struct

from api.views.domain import make_route_url
from consensus.model.alert import AlertKind
from consensus.model.namespace import strip_namespace
from consensus.model.volume_copies import live_copy_id
from consensus.model.volume_group import VolumeGroup
from consensus.queries.volumes.durable_responses import (
    delays_responses,
    explain_out_of_sync,
    list_apps_with_durable_routes,
    list_replicated_groups,
    must_wait_without_mirror,
)
from consensus.queries.volumes.volume_groups import get_desired_copy_count, has_lost_writer
from consensus.store import secondary_indexes
from consensus.store.state import State

DurabilityState = Literal["active", "degraded", "blocked", "unreplicated"]


class DurabilityView(Struct, frozen=True, kw_only=True):
    """The status of the durable responses guarantee in a namespace.

    Attributes:
        state: `active` while every acknowledged write is on two nodes, `degraded` while writes are acknowledged without
            being replicated, `blocked` while writes wait or fail, and `unreplicated` if no volume is replicated.
        reason: why the state is not `active`.
        routes: the URLs of the routes that have `durable_responses` set.
        volumes: the replicated volumes, which the guarantee covers.
        unreplicated_volumes: the other local volumes that are in use. They do not fail over.
    """

    state: DurabilityState
    reason: str
    routes: list[str]
    volumes: list[str]
    unreplicated_volumes: list[str]


def make_durability_view(state: State, namespace: str) -> DurabilityView | None:
    """Return the namespace's durable responses status, or None if none of its routes uses the option."""
    if not (apps := list_apps_with_durable_routes(state, namespace)):
        return None
    groups = list_replicated_groups(state, namespace)
    covered = {name for group in groups for name in group.keys}
    volumes = (state.volumes[key] for key in state.find(secondary_indexes.IN_NAMESPACE["volumes"], namespace))
    local = (each.name for each in volumes if each.type == "local" and each.name not in covered)
    others = [name for name in local if state.list_tasks_mounting_volume(name)]
    problems = [problem for group in groups if (problem := _find_replication_problem(state, group))]
    problems += [
        ("degraded", f"volume {strip_namespace(name)} has no replica yet")
        for name in others
        if get_desired_copy_count(state, name) > 1
    ]
    if not groups:
        problems.append(("unreplicated", "no volume has a replica on another node"))
    verdict, reason = min(problems, key=lambda each: each[0] != "blocked") if problems else ("active", "")
    return DurabilityView(
        state=verdict,
        reason=reason,
        routes=[make_route_url(state, route) for app in apps for route in app.spec.routes if route.durable_responses],
        volumes=sorted(map(strip_namespace, covered)),
        unreplicated_volumes=sorted(map(strip_namespace, others)),
    )


def _find_replication_problem(state: State, group: VolumeGroup) -> tuple[DurabilityState, str] | None:
    name = group.volumes[0]
    if group.failover is not None or has_lost_writer(state, group):
        return "blocked", f"node {group.writer}, which writes volume {strip_namespace(name)}, is out of service"
    reason, gated = explain_out_of_sync(state, group), delays_responses(state, group)
    # The volume's writer node drops a failing mirror only when an HTTP response is waiting for that mirror, so check
    # the lag alerts too.
    alerts = (AlertKind.COPY_LATE.get_lifecycle_id(live_copy_id(name, node_id)) for node_id in group.in_sync_mirror_ids)
    if not reason and gated and all(each in state.alerts for each in alerts):
        reason = f"the replica of volume {strip_namespace(name)} is lagging"
    if not reason:
        return None
    return "blocked" if gated and must_wait_without_mirror(state, group.namespace) else "degraded", reason
