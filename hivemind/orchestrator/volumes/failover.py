"""Failover of replicated volumes: decides whether a lost writer is replaced, and by which mirror.

The writer is the node with the live data, and mirrors are its replicas on other nodes. Mirrors that have all of a
group's volumes are ranked by integrity and by how recent their data is. Unless a user requested the failover, a mirror
is promoted only if it is undamaged, has all confirmed writes, and lags by no more than `max_loss`. It must also
have the images of at least one task. The old writer's lease must have expired first.
"""

import math
from collections.abc import Callable, Mapping

from msgspec import Struct

from consensus.encoding.timestamp import format_utc
from consensus.model.namespace import format_for_command, strip_namespace
from consensus.model.volume_group import CLOCK_RATIO, LEASE_S, RENEW_S, Failover, Promotion, VolumeGroup
from consensus.queries.backups.lost_data import list_ways_to_continue
from consensus.queries.volumes.architecture_warnings import has_different_architecture
from consensus.queries.volumes.durable_responses import explain_missing_writes
from consensus.queries.volumes.volume_groups import (
    explain_failover_blocker,
    explain_writer_outage,
    has_damaged_data_on_node,
    merge_policies,
)
from consensus.store.state import State
from hivemind.orchestrator.volumes.writer_leases import WriterLeases
from runtime.volumes.mirrors.services import MirrorStatus

_CLOCK_SLACK_S = 60.0


class ChosenMirror(Struct, frozen=True):
    """The mirror chosen to become the writer, with the replication round and snapshot that it has of each volume.

    `promised_s` is how many seconds remain of the lease that this mirror itself granted to the old writer (see
    `MirrorStatus`).
    """

    promotion: Promotion
    rounds: dict[str, str]
    promised_s: float = -math.inf
    snapshots: dict[str, str] = {}


def select_mirrors_with_all_volumes(
    group: VolumeGroup, answers: Mapping[str, Mapping[str, MirrorStatus]]
) -> dict[str, dict[str, MirrorStatus]]:
    """Return each mirror's statuses by volume name, for the mirrors that have all of the group's volumes.

    `answers` holds each mirror's statuses by volume key.
    """
    return {
        node_id: {name: found[key] for name, key in group.keys.items()}
        for node_id, found in answers.items()
        if all(key in found for key in group.keys.values())
    }


def choose_mirror_to_promote(
    state: State,
    group: VolumeGroup,
    answers: Mapping[str, Mapping[str, MirrorStatus]],
    leases: WriterLeases,
    *,
    asked_s: float,
    wall_s: float,
    can_run: Callable[[str], bool],
) -> ChosenMirror | str:
    """Return the mirror that should replace the group's lost writer, or the reason why none qualifies.

    The writer's lease must have expired.

    Args:
        answers: the statuses by volume key, for each mirror that responded.
        asked_s: when the mirrors were queried, on the same clock as `leases`.
        can_run: returns whether the group's apps could start on a node.
    """
    failover = group.failover
    assert failover is not None
    asked = [each for each in group.mirror_ids if failover.to in ("", each)]
    complete = {
        node_id: found for node_id, found in select_mirrors_with_all_volumes(group, answers).items() if node_id in asked
    }
    if not complete:
        lacks = (_explain_incomplete_mirror(group, each, answers.get(each)) for each in asked)
        return f"there is no complete replica ({', '.join(lacks) or 'no other node has had a replica'})"

    damaged = {node_id for node_id in complete if has_damaged_data_on_node(state, group.keys, node_id)}
    # If the writer's clock was wrong for one of the copies, only their ages can be compared.
    statuses = (status for found in complete.values() for status in found.values())
    are_dated = all(-_CLOCK_SLACK_S <= wall_s - each.data_at_s <= each.age_s + _CLOCK_SLACK_S for each in statuses)

    def rank(choice: ChosenMirror) -> tuple[bool, int, bool, float, float, str]:
        # Rank by epoch first: a partitioned former writer may have sent later data, but from an abandoned history.
        promotion = choice.promotion
        epoch = min(status.epoch for status in complete[promotion.node_id].values())
        lacks_commits = bool(explain_missing_writes(state, group, promotion.node_id))
        return (
            promotion.node_id in damaged,
            -epoch,
            lacks_commits,
            -promotion.data_at_s if are_dated else 0.0,
            promotion.lag_s,
            promotion.node_id,
        )

    choices = sorted(
        (_make_promotion_choice(group, each, found, leases, asked_s) for each, found in complete.items()), key=rank
    )
    if not failover.ordered:
        newest = choices[0].promotion
        max_loss_s = merge_policies(state, group.volumes).max_loss_s
        reasons = [
            (f"the replica on node {each.promotion.node_id} is damaged" if each.promotion.node_id in damaged else "")
            or explain_missing_writes(state, group, each.promotion.node_id)
            or _explain_unsafe_promotion(group, complete[each.promotion.node_id], each, max_loss_s)
            for each in choices
        ]
        choices = [choice for choice, reason in zip(choices, reasons, strict=True) if not reason]
        if reason := explain_failover_blocker(state, group, wall_s) or ("" if choices else reasons[0]):
            return f"{reason}; the replica on node {newest.node_id} has the data up to {format_utc(newest.data_at_s)}"
    choices = [choice for choice in choices if choice.promotion.node_id not in damaged] or choices
    # Prefer newer data over capacity to run the apps: a handover can move the volumes to another node later.
    equals = [choice for choice in choices if choice.rounds == choices[0].rounds]
    equals.sort(key=lambda choice: has_different_architecture(state, group.writer, choice.promotion.node_id))
    reports = {node_id: next(iter(found.values())) for node_id, found in complete.items()}
    startable = [choice for choice in equals if not reports[choice.promotion.node_id].starts_no_task]
    if not startable and not failover.ordered:
        # A promotion would start nothing, and would keep the writer from resuming with its images and newest data.
        return reports[equals[0].promotion.node_id].image_problem
    equals = sorted(startable or equals, key=lambda choice: bool(reports[choice.promotion.node_id].image_problem))
    return next((choice for choice in equals if can_run(choice.promotion.node_id)), equals[0])


def _explain_incomplete_mirror(group: VolumeGroup, node_id: str, found: Mapping[str, MirrorStatus] | None) -> str:
    if not found:
        return f"node {node_id} {'does not respond' if found is None else 'has none'}"
    name = next(name for name in group.volumes if group.keys[name] not in found)
    command = f"`hivemind volume reset {format_for_command(name, group.namespace)}`"
    return (
        f"node {node_id} lacks volume {strip_namespace(name)}; after {command}, which starts it empty, the"
        " others can continue"
    )


def _make_promotion_choice(
    group: VolumeGroup, node_id: str, found: Mapping[str, MirrorStatus], leases: WriterLeases, asked_s: float
) -> ChosenMirror:
    taken_s = asked_s - max(status.age_s for status in found.values())
    promised_s = max(-math.inf if status.promised_s is None else status.promised_s for status in found.values())
    if group.fence == "armed":
        alive_s = max(leases.compute_writer_last_alive_s(group), asked_s + promised_s - LEASE_S + RENEW_S)
        served_s = max(leases.compute_expiry_s(group), asked_s + promised_s + RENEW_S)
        # These times assume that the writer served until this leader or the mirror's daemon started, even after a power
        # cut.
        is_of_epoch = all(status.epoch == group.epoch for status in found.values())
        bound_s = group.lag_bounds.get(node_id, math.inf) if is_of_epoch else math.inf
        alive_s = min(alive_s, taken_s + bound_s + group.long_lease_s * CLOCK_RATIO)
        served_s = min(served_s, taken_s + bound_s + group.lease_s * CLOCK_RATIO)
    else:
        alive_s = served_s = asked_s
    promotion = Promotion(
        former=group.writer,
        node_id=node_id,
        data_at_s=min(status.data_at_s for status in found.values()),
        lag_s=round(max(0.0, alive_s - taken_s), 3),
        most_lost_s=round(max(0.0, served_s - taken_s), 3),
    )
    snapshots = {name: status.snapshot for name, status in found.items() if status.snapshot}
    return ChosenMirror(promotion, {name: status.round for name, status in found.items()}, promised_s, snapshots)


def _explain_unsafe_promotion(
    group: VolumeGroup, found: Mapping[str, MirrorStatus], choice: ChosenMirror, max_loss_s: float
) -> str:
    if any(status.epoch != group.epoch for status in found.values()) or len(set(choice.rounds.values())) > 1:
        return "no replica has finished syncing since the volumes last moved or changed"
    if choice.promotion.lag_s > max_loss_s:
        return f"the lag may have been above max_loss ({max_loss_s:g} s)"
    return ""


def describe_blocked_failover(state: State, group: VolumeGroup, failover: Failover) -> str:
    """Return the alert message for a failover that is waiting for an operator."""
    name = merge_policies(state, group.volumes).volume
    cause = explain_writer_outage(state, group) or "cannot find the data"
    way = ", or ".join(list_ways_to_continue(state, state.volumes[name]))
    return (
        f"node {group.writer}, which writes volume {strip_namespace(name)}, {cause}, and no replica has taken over:"
        f" {failover.problem}. Bring that machine back, or {way}"
    )
