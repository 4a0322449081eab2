"""API routes for replicated volumes: update the replication policy, and promote a replica to writer.

The writer is the only node on which containers mount the volume. The other nodes hold replicas of its data.
"""

import math
from collections.abc import Iterator, Sequence
from typing import Annotated, Any, Literal, Protocol

from msgspec import Meta, Struct
from msgspec.structs import replace

from api.dispatch.call import Call, raise_for_problems
from api.http.errors import Conflict, InvalidRequest, PermissionDenied, translate_refusal
from api.http.responses import Response
from api.resources.route import Route
from api.resources.subject import RouteTargetRow
from api.specs.replication_warnings import warn_of_replication_policy, warn_of_unenforced_size
from api.views.volume_replication import VolumeCopyView, list_volume_copy_views
from consensus.authorization.access import Access
from consensus.commands import PromoteCopy, SetVolumePolicy
from consensus.encoding.timestamp import format_utc
from consensus.log.feature_levels import PARTIAL_RESTORES
from consensus.model.namespace import strip_namespace
from consensus.model.sizes_and_durations import Duration, Memory, catch_parse_problems, memory_bytes
from consensus.model.volume import Volume
from consensus.model.volume_group import MAX_COPIES, PolicyRequest, VolumeGroup, VolumePolicy
from consensus.outcomes import Refusal
from consensus.queries.backups.recovery_options import find_best_recovery_option
from consensus.queries.volumes.architecture_warnings import warn_of_cross_architecture_move
from consensus.queries.volumes.copy_records import is_node_lost_or_removed
from consensus.queries.volumes.databases import list_databases_synced_to_mirror
from consensus.queries.volumes.volume_groups import (
    find_comounted_volumes,
    find_promotable_group,
    find_replication_policy,
    find_volume_group,
    has_damaged_data_on_node,
    is_in_pool,
)
from consensus.store.state import State

Copies = Annotated[int, Meta(ge=1, le=MAX_COPIES)]
FailoverMode = Literal["auto", "manual"]
_POLICY_FIELDS = ("copies", "pooled", "max_loss", "failover", "sync_interval")


class ReplicationPolicyFields(Protocol):
    """The request body fields that define a volume's replication policy. None leaves a value unchanged."""

    @property
    def copies(self) -> int | None: ...
    @property
    def pooled(self) -> bool | None: ...
    @property
    def max_loss(self) -> Duration | None: ...
    @property
    def failover(self) -> FailoverMode | None: ...
    @property
    def sync_interval(self) -> Duration | None: ...


class VolumeChangeBody(Struct, frozen=True, forbid_unknown_fields=True):
    """The request to update a local volume. Omitted fields are unchanged.

    Attributes:
        copies: the number of nodes that hold the data, including the writer (the node that mounts the volume). Surplus
            replicas are deleted.
        pooled: whether to keep the data in the storage pool even if the volume is not replicated.
        max_loss: the maximum replication lag at which a replica is promoted automatically.
        failover: `manual` disables automatic failover, so that only a user can promote a replica.
        size: the size limit, or 0 for none. Applies to a volume that is in the storage pool or has no node yet.
        sync_interval: how often changes are replicated, from 2 s (the default) to half of `max_loss`.
    """

    copies: Copies | None = None
    pooled: bool | None = None
    max_loss: Duration | None = None
    failover: FailoverMode | None = None
    size: Memory | None = None
    sync_interval: Duration | None = None


class VolumeChanged(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The result of creating or changing a volume.

    Attributes:
        warnings: the parts of the request that cannot be fulfilled, and the side effects on apps and other volumes.
    """

    name: str
    message: str
    warnings: list[str] = []


class PromotionBody(Struct, frozen=True, forbid_unknown_fields=True):
    """The request to promote a volume replica to writer.

    Attributes:
        node: the node whose replica is promoted. Defaults to the node with the newest replica.
        dry_run: whether to only report which data would be lost.
    """

    node: str = ""
    dry_run: bool = False


class PromotionAnswer(Struct, frozen=True, kw_only=True):
    """The response to promoting a volume replica. The volume's `replication` field shows the progress and result.

    Attributes:
        former_node_id: the writer node that is being replaced.
        copies: the volume's replicas before the request.
        loss: a description of the data that the promotion loses.
        warnings: things to check before promoting.
    """

    name: str
    namespace: str
    former_node_id: str
    copies: list[VolumeCopyView]
    loss: str
    warnings: list[str]
    message: str


def parse_replication_policy(body: ReplicationPolicyFields, volume: Volume, base: VolumePolicy) -> VolumePolicy | None:
    """Return the policy `base` with the fields set in `body` applied, or None if `body` sets none.

    Raises InvalidRequest if the result is invalid, or the volume cannot have a policy.
    """
    given: dict[str, Any] = {name: value for name in _POLICY_FIELDS if (value := getattr(body, name)) is not None}
    if not given:
        return None
    if volume.type != "local" or volume.snapshot:
        kind = "a snapshot" if volume.snapshot else f"of type {volume.type}"
        raise_for_problems((name, f"only local volumes have it, and this one is {kind}") for name in given)
    request = PolicyRequest(**given)
    raise_for_problems(request.list_invalid_durations())
    policy = request.apply_to(base)
    raise_for_problems(policy.problems())
    return policy


async def update_volume(call: Call) -> Response:
    """Update the replica count, failover policy or size of a local volume.

    Data that is not in the storage pool yet moves there when replication is enabled, which restarts its apps once.
    """
    body = await call.decode_body(VolumeChangeBody)
    volume = call.require_row_named_in_path(call.state.volumes, "volume_name", "volume")
    before = find_replication_policy(call.state, volume.name)
    policy = parse_replication_policy(body, volume, before)
    if body.size is not None:
        raise_for_problems(catch_parse_problems("size", memory_bytes, body.size))
    elif policy is None:
        raise InvalidRequest(f"expected at least one of the fields {', '.join(VolumeChangeBody.__struct_fields__)}")
    authorise_co_mounted_volumes(call, volume)
    # The command sets every field, so without this check it would overwrite a concurrent change.
    call.require_row_unchanged("volume_policies", volume.name)
    await call.propose(SetVolumePolicy(policy or before, size=body.size))
    warnings = list(_list_update_warnings(call.state, volume, body))
    if policy is not None:
        warnings += warn_of_replication_policy(call.state, volume, sees_nodes=call.read_context.may_read_nodes)
    return Response(
        VolumeChanged(name=strip_namespace(volume.name), message="Volume updated successfully", warnings=warnings)
    )


def _list_update_warnings(state: State, volume: Volume, body: VolumeChangeBody) -> Iterator[str]:
    """Yield warnings about the requested size and pool changes. `volume` is the row from before the change."""
    if not is_in_pool(state, volume.name):
        yield from warn_of_unenforced_size(state, volume.name)
        return
    if body.pooled is False:
        yield "pooled: data that is in the storage pool stays there"
    limit = 0 if body.size is None else memory_bytes(body.size)
    if limit and (volume.size_bytes is None or limit < volume.size_bytes):
        yield "size: if the volume has more data than its new limit, writes fail: see `hivemind volume usage`"


def authorise_co_mounted_volumes(call: Call, volume: Volume) -> None:
    """Raise PermissionDenied if a container mounts this volume with another that the user may not change.

    Only apps created by the first version of Hivemind can mount the volumes of other namespaces.
    """
    if call.reach.everywhere:
        return
    state, group = call.state, find_volume_group(call.state, volume.name)
    names = find_comounted_volumes(state, volume.name).union(() if group is None else group.keys)
    if not all(call.reach.holds(state.volumes[name].namespace) for name in names):
        raise PermissionDenied(
            f"volume {strip_namespace(volume.name)!r} is mounted together with a volume of another"
            " namespace, so this needs"
            f" permission {call.route.permission} there, too"
        )


async def promote_volume(call: Call) -> Response:
    """Promote a volume replica to writer, after the volume's node has failed or lost the data.

    Writes that were not yet replicated are lost. Volumes that are replicated together with this one are promoted too.
    The request returns as soon as the promotion is recorded.
    """
    body = await call.decode_body(PromotionBody) if await call.has_body() else PromotionBody()
    context = call.read_context
    state, volume = context.state, call.require_row_named_in_path(context.state.volumes, "volume_name", "volume")
    authorise_co_mounted_volumes(call, volume)
    group = find_promotable_group(state, volume.name, body.node)
    if isinstance(group, Refusal):
        raise translate_refusal(group)
    context.mirrors.read(group)
    await context.fetch_live_statuses()
    copies = list_volume_copy_views(state, group, context.mirrors.read, with_zones=context.may_read_nodes)
    candidates = [copy for copy in copies if copy.role == "copy" and body.node in ("", copy.node_id)]
    if all(copy.state == "unreachable" for copy in candidates):
        away = ", ".join(copy.node_id for copy in candidates)
        raise Conflict(
            f"no replica of volume {strip_namespace(volume.name)!r} is reachable: start {away} or {group.writer}"
        )
    answer = PromotionAnswer(
        name=strip_namespace(volume.name),
        namespace=volume.namespace,
        former_node_id=group.writer,
        copies=copies,
        loss=_describe_promotion_data_loss(state, group, candidates),
        warnings=list(_list_promotion_warnings(state, group, copies, body.node)),
        message="Nothing was changed",
    )
    if body.dry_run:
        await call.perform_dry_run(PromoteCopy(volume.name, body.node))
        return Response(answer)
    await call.propose(PromoteCopy(volume.name, body.node))
    return Response(replace(answer, message="Promotion ordered"), status=202)


def _find_newest_replica(copies: Sequence[VolumeCopyView]) -> VolumeCopyView | None:
    return max((copy for copy in copies if copy.data_at), key=lambda copy: copy.data_at or "", default=None)


def _prefer_undamaged_replicas(
    state: State, group: VolumeGroup, copies: Sequence[VolumeCopyView]
) -> Sequence[VolumeCopyView]:
    return [
        copy for copy in copies if copy.data_at and not has_damaged_data_on_node(state, group.keys, copy.node_id)
    ] or copies


def _describe_promotion_data_loss(state: State, group: VolumeGroup, candidates: Sequence[VolumeCopyView]) -> str:
    names = f"volume{'s' * (len(group.keys) > 1)} {', '.join(map(strip_namespace, group.volumes))}"
    newest = _find_newest_replica(_prefer_undamaged_replicas(state, group, candidates))
    if newest is None:
        loss = f"No node has reported a complete replica of {names}, so it is unknown how much would be lost."
    else:
        loss = f"The replica on node {newest.node_id} lacks what was written to {names} after {newest.data_at}."
    if not is_node_lost_or_removed(state, group.writer):
        return f"{loss} Node {group.writer} does not find the data."
    node = state.nodes.get(group.writer)
    since = "has left the cluster" if node is None else f"has been unreachable since {format_utc(node.status_since_s)}"
    return f"{loss} Node {group.writer} {since}. If it returns, its data is a kept copy."


def _list_promotion_warnings(
    state: State, group: VolumeGroup, copies: Sequence[VolumeCopyView], chosen: str
) -> Iterator[str]:
    if group.fence != "armed" and is_node_lost_or_removed(state, group.writer):
        yield (
            f"node {group.writer} is not fenced: if that machine still runs, its containers keep accepting writes that"
            " the replica never gets. Turn it off first"
        )
    candidates = [copy for copy in copies if copy.role == "copy" and chosen in ("", copy.node_id)]
    for copy in _prefer_undamaged_replicas(state, group, candidates):
        if has_damaged_data_on_node(state, group.keys, copy.node_id):
            yield f"the replica on node {copy.node_id} has unreadable files, which `hivemind alert ls` names"
        yield from warn_of_cross_architecture_move(state, group.keys, group.writer, copy.node_id)
    newest = _find_newest_replica(_prefer_undamaged_replicas(state, group, copies))
    yield from _warn_about_archived_commits(state, group, chosen or (newest.node_id if newest else ""))
    own = _find_newest_replica([copy for copy in copies if copy.node_id == chosen])
    if newest is not None and own is not None and newest.data_at != own.data_at:
        yield f"the replica on node {newest.node_id} is newer, with the data up to {newest.data_at}"


def _warn_about_archived_commits(state: State, group: VolumeGroup, node_id: str) -> Iterator[str]:
    """Yield a warning for each database whose WAL archive may have commits that the promoted replica lacks."""
    synced = list_databases_synced_to_mirror(state, group, node_id)
    for name in group.volumes if state.feature_level >= PARTIAL_RESTORES else ():
        backup = find_best_recovery_option(state, state.volumes[name], without_node=True)
        if backup is not None and backup.data_at_s == math.inf and backup.database not in synced:
            yield (
                f"the WAL archive of {strip_namespace(backup.database)} may have commits that the replica lacks;"
                f" `hivemind stack recover {group.namespace}` uses the newer of the two"
            )


_VOLUME = RouteTargetRow("volumes", "volume_name")
ROUTES = (
    Route(
        method="PATCH",
        path="/volumes/{volume_name}",
        access=Access.OPERATE,
        permission="volumes:update",
        handler=update_volume,
        body=VolumeChangeBody,
        answer=VolumeChanged,
        subject=_VOLUME,
    ),
    Route(
        method="POST",
        path="/volumes/{volume_name}/promote",
        access=Access.OPERATE,
        permission="volumes:update",
        handler=promote_volume,
        body=PromotionBody,
        answer=PromotionAnswer,
        status=202,
        other_answers=((200, PromotionAnswer),),
        subject=_VOLUME,
    ),
)
