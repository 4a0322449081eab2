"""API views of volume replication: replicas (mirrors) and their lag, moves between nodes, and failovers."""

from collections.abc import Callable, Mapping

from msgspec import Struct

from consensus.encoding.timestamp import format_utc
from consensus.model.namespace import strip_namespace
from consensus.model.volume import Volume
from consensus.model.volume_group import Setback, VolumeGroup, VolumePolicy
from consensus.queries.operations.operation_conflicts import describe_wait, find_move_conflict
from consensus.queries.volumes.copy_records import is_node_lost_or_removed
from consensus.queries.volumes.durable_responses import explain_missing_writes
from consensus.queries.volumes.volume_groups import (
    explain_apps_awaiting_node,
    find_volume_group,
    find_zone,
    has_damaged_data_on_node,
    has_lost_writer,
    merge_policies,
    predict_failover_problem,
)
from consensus.store.state import State
from runtime.volumes.mirrors.lag_clock import UNKNOWN_AGE_S
from runtime.volumes.mirrors.services import MirrorStatus

ReadRounds = Callable[[VolumeGroup], Mapping[str, Mapping[str, MirrorStatus]]]
"""A function that returns the latest sync status of a volume group's mirrors, by node ID and volume key.

Nodes that have not responded are omitted.
"""


class VolumeCopyView(Struct, frozen=True, kw_only=True):
    """The copy of a volume's data on one node: either the writer's or a replica.

    Attributes:
        zone: null if the node has no zone, or the user may not read nodes.
        role: `writer`, or `copy` for a replica.
        state: for the writer, `writing`, `missing` if its data is gone, or `unknown` if there is no leader and it may
            be fenced. For a replica, `ready`, `late` if its lag exceeds `max_loss`, `damaged` until it is rebuilt,
            `syncing` until it has all of the current writer's data, or `unknown` if its node did not respond. Either
            role is `unreachable` while its node is offline.
        lag_s: an upper bound on the age of the replica's data. Null for the writer, and if the node has not reported it
            or cannot determine it.
        data_at: the time up to which the replica has the data. Null if the node has not reported it.
    """

    node_id: str
    zone: str | None
    role: str
    state: str
    lag_s: float | None = None
    data_at: str | None = None


class OngoingMoveView(Struct, frozen=True, kw_only=True):
    """A planned move of a volume that is in progress.

    Attributes:
        reason: the cause, such as `move` or `drain`. It is `pool` if the data is moving into the storage pool on the
            same node.
        stage: `copying` while the apps run, then `stopping`.
        message: another operation that the move is waiting for. Empty if there is none.
    """

    to: str
    reason: str
    stage: str
    since: str
    message: str = ""


class FailedMoveView(Struct, frozen=True, kw_only=True):
    """A volume's last move, if it was abandoned. `to` is empty if no target node was found."""

    to: str
    reason: str
    problem: str
    at: str


class PendingFailoverView(Struct, frozen=True, kw_only=True):
    """A volume failover that is in progress because the writer is lost.

    Attributes:
        ordered: whether a user requested this promotion.
        to: the node that the user chose, or null for the node with the newest replica.
        problem: why no replica can be promoted. Empty while the failover is making progress.
    """

    since: str
    ordered: bool
    to: str | None
    problem: str


class LastFailoverView(Struct, frozen=True, kw_only=True):
    """The last promotion of a volume replica to writer.

    Attributes:
        data_at: the time up to which the replica had the data.
        lag_s: how many seconds of writes were lost, assuming that the former writer's machine crashed.
        most_lost_s: how many seconds of writes were lost, assuming that the machine was only partitioned and kept
            serving.
        lossless_databases: the databases that lost no acknowledged commit. The loss estimates apply only to other
            files.
        kept_responses: whether all writes acknowledged by routes with `durable_responses` survived.
    """

    former_node_id: str
    node_id: str
    at: str
    data_at: str
    lag_s: float
    most_lost_s: float
    lossless_databases: list[str] = []
    kept_responses: bool = False


class ReplicationView(Struct, frozen=True, kw_only=True):
    """The replication status of a volume. Volumes that are mounted together share the same status.

    Attributes:
        wanted: the desired number of nodes with the data, including the writer. Among volumes that are mounted
            together, the highest setting applies.
        ready: how many of those nodes are `writing` or `ready`.
        writer: the node whose containers use the volume. Null until the volume has a node.
        copied_with: the other volumes that are replicated at the same instant as this one, and that move with it.
        max_loss: the acceptable data loss in seconds. Among volumes that are mounted together, the lowest setting
            applies.
        fenced: whether the writer's containers stop serving when their node is cut off.
        auto_failover: whether a replica would take over automatically, as far as is currently known.
        manual_because: why no replica would take over automatically.
    """

    wanted: int
    ready: int
    writer: str | None
    copies: list[VolumeCopyView]
    copied_with: list[str]
    max_loss: float
    fenced: bool
    auto_failover: bool
    manual_because: str
    move: OngoingMoveView | None = None
    failed_move: FailedMoveView | None = None
    pending_failover: PendingFailoverView | None = None
    last_failover: LastFailoverView | None = None


def make_replication_view(
    state: State, volume: Volume, users: Mapping[str, list[str]], read_rounds: ReadRounds, *, with_zones: bool
) -> ReplicationView | None:
    """Return the replication status of a volume.

    Returns None if the volume has no replicas, is not configured to get any, and is not being moved. `users` maps each
    volume to the IDs of the tasks that mount it.
    """
    group = find_volume_group(state, volume.name)
    if group is None and (volume.type != "local" or volume.snapshot):
        return None
    policy = merge_policies(state, [volume.name] if group is None else group.volumes)
    if group is None:
        return None if policy.copies == 1 else _make_unreplicated_view(volume, policy)
    copies = list_volume_copy_views(state, group, read_rounds, with_zones=with_zones)
    tasks = (state.tasks[task_id] for name in group.volumes for task_id in users.get(name, ()))
    obstacle = _explain_no_automatic_failover(group, policy, copies) or explain_apps_awaiting_node(state, tasks)
    obstacle = obstacle or _explain_unreplicated_writes(state, group, copies)
    obstacle = obstacle or _explain_missing_images(group, copies, read_rounds(group))
    return ReplicationView(
        wanted=policy.copies,
        ready=sum(copy.state in ("writing", "ready") for copy in copies),
        writer=group.writer,
        copies=copies,
        # The first version of Hivemind let an app mount the volumes of other namespaces.
        copied_with=[
            strip_namespace(name)
            for name in group.volumes
            if name != volume.name and state.volumes[name].namespace == volume.namespace
        ],
        max_loss=policy.max_loss_s,
        fenced=group.fence == "armed",
        auto_failover=not obstacle,
        manual_because=obstacle,
        move=_make_move_view(state, group),
        failed_move=_make_failed_move_view(group.setback),
        pending_failover=_make_pending_failover_view(state, group),
        last_failover=_make_last_failover_view(group),
    )


def _make_unreplicated_view(volume: Volume, policy: VolumePolicy) -> ReplicationView:
    """Return the status of a volume that should be replicated but has no volume group yet.

    The leader creates the group only once the volume has data.
    """
    return ReplicationView(
        wanted=policy.copies,
        ready=0,
        writer=volume.node_id,
        copies=[],
        copied_with=[],
        max_loss=policy.max_loss_s,
        fenced=False,
        auto_failover=False,
        manual_because="the volume has no replica yet",
    )


def list_volume_copy_views(
    state: State, group: VolumeGroup, read_rounds: ReadRounds, *, with_zones: bool
) -> list[VolumeCopyView]:
    """Return the views of a volume group's writer and mirrors, with the writer first."""

    def show_zone(node_id: str) -> str | None:
        node = state.nodes.get(node_id) if with_zones else None
        return None if node is None else find_zone(node) or None

    is_lost, answers = has_lost_writer(state, group), read_rounds(group)
    own = "unreachable" if is_node_lost_or_removed(state, group.writer) else "missing" if is_lost else "writing"
    copies = [VolumeCopyView(node_id=group.writer, zone=show_zone(group.writer), role="writer", state=own)]
    max_loss_s = merge_policies(state, group.volumes).max_loss_s
    for node_id in group.mirror_ids:
        status = None
        if is_node_lost_or_removed(state, node_id):
            word = "unreachable"
        elif node_id not in answers:
            word = "unknown"
        else:
            status = _find_group_mirror_status(group, answers[node_id])
            if status is None or status.epoch != group.epoch:
                word = "syncing"
            elif has_damaged_data_on_node(state, group.keys, node_id):
                word = "damaged"
            else:
                # Without a writer, every replica's data keeps aging even though it misses no new writes.
                word = "late" if status.age_s > max_loss_s and not is_lost else "ready"
        copies.append(
            VolumeCopyView(
                node_id=node_id,
                zone=show_zone(node_id),
                role="copy",
                state=word,
                lag_s=None if status is None or status.age_s >= UNKNOWN_AGE_S else round(status.age_s, 3),
                data_at=None if status is None else format_utc(status.data_at_s),
            )
        )
    return copies


def _find_group_mirror_status(group: VolumeGroup, statuses: Mapping[str, MirrorStatus]) -> MirrorStatus | None:
    """Return a mirror's status for the whole group, which is the oldest status among the group's volumes.

    Returns None unless the mirror has all of the volumes from the same sync round.
    """
    found = [statuses[key] for key in group.keys.values() if key in statuses]
    if len(found) < len(group.keys) or len({status.round for status in found}) > 1:
        return None
    return max(found, key=lambda status: status.age_s)


def _explain_no_automatic_failover(group: VolumeGroup, policy: VolumePolicy, copies: list[VolumeCopyView]) -> str:
    """Return why no replica would be promoted automatically, or "" if one would."""
    states = {copy.state for copy in copies if copy.role == "copy"}
    if group.failover is not None and group.failover.problem:
        return group.failover.problem
    if policy.copies == 1 or not states:
        return "the volume has no replica on another node"
    if policy.failover == "manual":
        return "failover is set to manual, for this volume or for one that is replicated with it"
    if group.fence != "armed":
        return group.unfenced or "the writer has not confirmed yet that it can be fenced"
    if "ready" in states:
        return group.no_room and f"its apps could not start after a failover: {group.no_room}"
    if "unknown" in states:
        return "no replica is known to be ready, because a node did not respond"
    if "damaged" in states:
        return "the replica is damaged"
    if "late" in states:
        return f"the lag is above max_loss ({policy.max_loss_s:g} s)"
    return "no replica is complete yet" if "syncing" in states else "the nodes with the replicas are offline"


def _explain_unreplicated_writes(state: State, group: VolumeGroup, copies: list[VolumeCopyView]) -> str:
    """Return why no ready replica has all acknowledged commits and requests, or "" if one has them."""
    return min(
        (explain_missing_writes(state, group, copy.node_id) for copy in copies if copy.state == "ready"), default=""
    )


def _explain_missing_images(
    group: VolumeGroup, copies: list[VolumeCopyView], answers: Mapping[str, Mapping[str, MirrorStatus]]
) -> str:
    """Return why no ready replica's node can get all images of the group's apps, or "" if one can."""
    statuses = (_find_group_mirror_status(group, answers[copy.node_id]) for copy in copies if copy.state == "ready")
    problem = min((status.image_problem for status in statuses if status is not None), default="")
    return problem and f"its apps could not start after a failover: {problem}"


def _make_move_view(state: State, group: VolumeGroup) -> OngoingMoveView | None:
    if (handover := group.handover) is None:
        return None
    since, message = format_utc(handover.since_s), describe_wait(find_move_conflict(state, group))
    return OngoingMoveView(to=handover.to, reason=handover.reason, stage=handover.stage, since=since, message=message)


def _make_failed_move_view(setback: Setback | None) -> FailedMoveView | None:
    if setback is None:
        return None
    return FailedMoveView(to=setback.to, reason=setback.reason, problem=setback.problem, at=format_utc(setback.at_s))


def _make_pending_failover_view(state: State, group: VolumeGroup) -> PendingFailoverView | None:
    if (failover := group.failover) is None:
        return None
    problem = predict_failover_problem(state, group)
    return PendingFailoverView(
        since=format_utc(failover.since_s), ordered=failover.ordered, to=failover.to or None, problem=problem
    )


def _make_last_failover_view(group: VolumeGroup) -> LastFailoverView | None:
    if (promotion := group.promotion) is None:
        return None
    return LastFailoverView(
        former_node_id=promotion.former,
        node_id=promotion.node_id,
        at=format_utc(promotion.at_s),
        data_at=format_utc(promotion.data_at_s),
        lag_s=round(promotion.lag_s, 3),
        most_lost_s=round(promotion.most_lost_s, 3),
        lossless_databases=[strip_namespace(name) for name in group.lossless_databases],
        kept_responses=group.kept_responses,
    )
