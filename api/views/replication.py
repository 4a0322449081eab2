"""The copies of a volume on other nodes, with their lag, their moves and their failovers."""

from __future__ import annotations

from collections.abc import Callable, Mapping

from msgspec import Struct

from consensus.encoding.timestamp import format_utc
from consensus.model.namespace import short
from consensus.model.volume import Volume
from consensus.model.volume_group import Setback, VolumeGroup, VolumePolicy
from consensus.queries.copy_records import is_away
from consensus.queries.durable_responses import explain_missing_writes
from consensus.queries.operations import describe_wait, find_move_conflict
from consensus.queries.volume_groups import (
    explain_kept_apps,
    find_group,
    find_zone,
    foresee_failover_problem,
    has_lost_writer,
    is_damaged,
    merge_policies,
)
from consensus.store.state import State
from runtime.volumes.mirrors.services import MirrorStatus
from runtime.volumes.mirrors.stamps import UNKNOWN_AGE_S

ReadRounds = Callable[[VolumeGroup], Mapping[str, Mapping[str, MirrorStatus]]]
"""Returns the newest rounds of a group by node and key. Nodes that have not answered are left out."""


class VolumeCopyView(Struct, frozen=True, kw_only=True):
    """The data of a volume on one node.

    Attributes:
        zone: null if the node has none, and for users who may not read nodes.
        role: `writer` or `copy`.
        state: the writer is `writing`, its data is `missing`, or without a leader it is `unknown` whether it is fenced.
            A copy is `ready`, `late` if its lag is above `max_loss`,
            `damaged` until it is rebuilt,
            `syncing` until it has all data of the current writer, or `unknown` if its node did not respond.
            Both are `unreachable` while their node is offline.
        lag_s: how old the copy's data is at most; null for the writer, and if the node has not said so or
            cannot tell.
        data_at: up to which time the copy has the data; null if the node has not said so.
    """

    node_id: str
    zone: str | None
    role: str
    state: str
    lag_s: float | None = None
    data_at: str | None = None


class OngoingMoveView(Struct, frozen=True, kw_only=True):
    """A planned move of a volume that is under way.

    Attributes:
        reason: such as `move` or `drain`; `pool` if the data goes into the storage pool of its own node.
        stage: `copying` while the apps run, then `stopping`.
        message: the other operation that it waits for; empty if there is none.
    """

    to: str
    reason: str
    stage: str
    since: str
    message: str = ""


class FailedMoveView(Struct, frozen=True, kw_only=True):
    """The last move of a volume, which was abandoned. `to` is empty if no node was found."""

    to: str
    reason: str
    problem: str
    at: str


class PendingFailoverView(Struct, frozen=True, kw_only=True):
    """A failover that has started, because the writer is lost.

    Attributes:
        ordered: whether a user has requested this promotion.
        to: the node that the user chose; null for the newest copy.
        problem: why no copy is promoted; empty while the cluster works on it.
    """

    since: str
    ordered: bool
    to: str | None
    problem: str


class LastFailoverView(Struct, frozen=True, kw_only=True):
    """The last promotion of a copy.

    Attributes:
        data_at: up to which time the copy had the data.
        lag_s: the seconds of writes that were lost if the former writer's machine died.
        most_lost_s: the same if that machine was only partitioned, and continued to serve.
        lossless_databases: the databases that lost no acknowledged commit. The figures apply only to other files.
        kept_responses: whether all writes survived that routes with `durable_responses` had acknowledged.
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
    """The copies of a volume. Volumes that are mounted together have the same.

    Attributes:
        wanted: how many nodes are to have the data, with the writer: the most that one of the volumes asks for.
        ready: how many of them are `writing` or `ready`.
        writer: the node whose containers use the volume; null until it has one.
        copied_with: the other volumes that are copied at the same instant, and that move with this one.
        max_loss: in seconds, the least that one of the volumes allows.
        fenced: whether the writer's containers stop serving when their node is cut off.
        auto_failover: whether a replica takes over automatically, as far as is known now.
        manual_because: why none does.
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


def make_replication(
    state: State, volume: Volume, users: Mapping[str, list[str]], read_rounds: ReadRounds, *, with_zones: bool
) -> ReplicationView | None:
    """Return the copies of a volume; None if it has none, is to get none, and is not being moved.

    `users` has the ids of the tasks that mount each volume.
    """
    group = find_group(state, volume.name)
    if group is None and (volume.type != "local" or volume.snapshot):
        return None
    policy = merge_policies(state, [volume.name] if group is None else group.volumes)
    if group is None:
        return None if policy.copies == 1 else _make_uncopied(volume, policy)
    copies = list_copies(state, group, read_rounds, with_zones=with_zones)
    tasks = (state.tasks[task_id] for name in group.volumes for task_id in users.get(name, ()))
    obstacle = _explain_manual_failover(group, policy, copies) or explain_kept_apps(state, tasks)
    obstacle = obstacle or _explain_unconfirmed(state, group, copies)
    return ReplicationView(
        wanted=policy.copies,
        ready=sum(copy.state in ("writing", "ready") for copy in copies),
        writer=group.writer,
        copies=copies,
        # The first version let an app mount the volumes of other namespaces.
        copied_with=[
            short(name)
            for name in group.volumes
            if name != volume.name and state.volumes[name].namespace == volume.namespace
        ],
        max_loss=policy.max_loss_s,
        fenced=group.fence == "armed",
        auto_failover=not obstacle,
        manual_because=obstacle,
        move=_make_move(state, group),
        failed_move=_make_failed_move(group.setback),
        pending_failover=_make_pending_failover(state, group),
        last_failover=_make_last_failover(group),
    )


def _make_uncopied(volume: Volume, policy: VolumePolicy) -> ReplicationView:
    """The leader forms a group only when the volume has data."""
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


def list_copies(state: State, group: VolumeGroup, read_rounds: ReadRounds, *, with_zones: bool) -> list[VolumeCopyView]:
    """Return the writer, and then the mirrors."""

    def show_zone(node_id: str) -> str | None:
        node = state.nodes.get(node_id) if with_zones else None
        return None if node is None else find_zone(node) or None

    is_lost, answers = has_lost_writer(state, group), read_rounds(group)
    own = "unreachable" if is_away(state, group.writer) else "missing" if is_lost else "writing"
    copies = [VolumeCopyView(node_id=group.writer, zone=show_zone(group.writer), role="writer", state=own)]
    max_loss_s = merge_policies(state, group.volumes).max_loss_s
    for node_id in group.mirror_ids:
        status = None
        if is_away(state, node_id):
            word = "unreachable"
        elif node_id not in answers:
            word = "unknown"
        else:
            status = _find_common_round(group, answers[node_id])
            if status is None or status.epoch != group.epoch:
                word = "syncing"
            elif is_damaged(state, group.keys, node_id):
                word = "damaged"
            else:
                # Without a writer, every copy ages, although it misses nothing more.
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


def _find_common_round(group: VolumeGroup, statuses: Mapping[str, MirrorStatus]) -> MirrorStatus | None:
    """Return the oldest status of the group's volumes; None unless a mirror has all of them at one instant."""
    found = [statuses[key] for key in group.keys.values() if key in statuses]
    if len(found) < len(group.keys) or len({status.round for status in found}) > 1:
        return None
    return max(found, key=lambda status: status.age_s)


def _explain_manual_failover(group: VolumeGroup, policy: VolumePolicy, copies: list[VolumeCopyView]) -> str:
    """Return why no copy would take over by itself; "" if one would."""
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


def _explain_unconfirmed(state: State, group: VolumeGroup, copies: list[VolumeCopyView]) -> str:
    """Return why none of the ready copies has all acknowledged commits and requests; "" if one has."""
    return min(
        (explain_missing_writes(state, group, copy.node_id) for copy in copies if copy.state == "ready"), default=""
    )


def _make_move(state: State, group: VolumeGroup) -> OngoingMoveView | None:
    if (handover := group.handover) is None:
        return None
    since, message = format_utc(handover.since_s), describe_wait(find_move_conflict(state, group))
    return OngoingMoveView(to=handover.to, reason=handover.reason, stage=handover.stage, since=since, message=message)


def _make_failed_move(setback: Setback | None) -> FailedMoveView | None:
    if setback is None:
        return None
    return FailedMoveView(to=setback.to, reason=setback.reason, problem=setback.problem, at=format_utc(setback.at_s))


def _make_pending_failover(state: State, group: VolumeGroup) -> PendingFailoverView | None:
    if (failover := group.failover) is None:
        return None
    problem = foresee_failover_problem(state, group)
    return PendingFailoverView(
        since=format_utc(failover.since_s), ordered=failover.ordered, to=failover.to or None, problem=problem
    )


def _make_last_failover(group: VolumeGroup) -> LastFailoverView | None:
    if (promotion := group.promotion) is None:
        return None
    return LastFailoverView(
        former_node_id=promotion.former,
        node_id=promotion.node_id,
        at=format_utc(promotion.at_s),
        data_at=format_utc(promotion.data_at_s),
        lag_s=round(promotion.lag_s, 3),
        most_lost_s=round(promotion.most_lost_s, 3),
        lossless_databases=[short(name) for name in group.lossless_databases],
        kept_responses=group.kept_responses,
    )
