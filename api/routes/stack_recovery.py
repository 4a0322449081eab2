"""The API route that recovers a stack's lost volumes and host paths, and changes nothing else."""

from collections.abc import Iterator
from typing import Annotated

import trio
from msgspec import Meta, Struct

from api.admission.host_access.backup_dump_commands import authorise_backup_schedule_dump, authorise_dump_commands
from api.dispatch.call import Call
from api.http.errors import Conflict, NotFound, require_feature_level
from api.http.leader_contact import is_cut_off_from_leader
from api.http.responses import Response
from api.interfaces.next_step import NextStep
from api.resources.route import Route
from api.restores.recovery_sources import SourceKind, find_sources
from api.routes.restores import require_visible_stack_name
from api.routes.volume_copies import authorise_co_mounted_volumes
from api.views.lost_data_steps import list_steps_without_source, make_constraint_step, make_folder_update_step
from api.views.stack_restore import RestoreDetail, make_restore_detail
from consensus.authorization.access import Access
from consensus.commands import PromoteCopy
from consensus.encoding.timestamp import format_utc
from consensus.log.feature_levels import PARTIAL_RESTORES
from consensus.model.node import ConditionKind
from consensus.model.restore import Restore
from consensus.queries.backups.lost_data import list_lost_data, map_host_path_homes
from consensus.queries.backups.restores import find_restore_in_progress, find_volume_key
from consensus.queries.backups.stack_backups import list_data_volumes
from consensus.queries.nodes.forced_recovery import has_not_rejoined_since_recovery
from consensus.queries.volumes.copy_records import is_node_lost_or_removed
from consensus.store.state import State
from consensus.store.tables import list_keys
lazy from api.restores import submission
lazy from api.restores.recovery_plan import (
    RecoveryItem,
    RecoveryPlan,
    list_unfenced_nodes,
    make_recovery_restore,
    plan_recovery,
)

_DETECTION_TIMEOUT_S = 20.0
_SAME_TIME_S = 60.0
"""Sources that are closer together than this count as being from one time."""


class StackRecoveryBody(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, omit_defaults=True):
    """The optional request body for recovering a stack.

    Attributes:
        dry_run: whether to only return the plan.
        confirm: accepts the plan's losses, and confirms that its `unfenced_nodes` are powered off.
        plan: the `plan` of a dry run. The request is refused if other sources would be used now.
    """

    dry_run: bool = False
    confirm: bool = False
    plan: Annotated[str, Meta(min_length=1, max_length=64)] | None = None


class RecoveredData(Struct, frozen=True, kw_only=True):
    """A lost volume or host path, and its newest source.

    Attributes:
        name: the volume's name, or the host path.
        lost_node: the node that had the data.
        source: a `replica`, a `kept` copy, a database's `wal` archive, a recovery `point`, a volume's scheduled
            `backup`, or `empty` for a volume that was never used. Null if the data cannot be recovered now.
        description: names the source.
        data_at: the time up to which the source has the data.
        age_s: the age of that data.
        loses: what the source lacks; empty if it has every acknowledged write.
        problems: why other sources are not used.
    """

    name: str
    lost_node: str
    source: SourceKind | None
    description: str
    data_at: str | None
    age_s: float | None
    loses: str
    problems: list[str]


class StackRecovery(Struct, frozen=True, kw_only=True):
    """The plan of a stack's recovery, and the restore that executes it.

    Attributes:
        plan: identifies the chosen sources.
        data: empty if nothing is lost.
        unfenced_nodes: the unreachable nodes whose containers may still be writing. They must be powered off.
        needs_confirmation: whether the request needs `confirm`.
        next_steps: what remains to do, such as for data that has no source.
        restore: null for a dry run, and if nothing is lost.
    """

    stack: str
    plan: str
    data: list[RecoveredData]
    unfenced_nodes: list[str]
    needs_confirmation: bool
    warnings: list[str]
    next_steps: list[NextStep]
    restore: RestoreDetail | None


async def recover_stack(call: Call) -> Response:
    """Give each lost volume and host path of a stack or namespace its newest source.

    The sources are replicas, kept copies, WAL archives, recovery points and volume backups. Intact volumes, code and
    settings do not change. The recovery is recorded as a restore, and can be undone like one.
    """
    stack = require_visible_stack_name(call)
    body = await call.decode_body(StackRecoveryBody) if await call.has_body() else StackRecoveryBody()
    state = call.state
    if not any(list_keys(state, table, stack) for table in ("apps", "jobs", "volumes")):
        raise NotFound(f"there is no stack {stack!r}; `hivemind backup restore {stack}` restores a deleted one")
    submission.authorise_restore(call, stack)
    require_feature_level(state.feature_level, PARTIAL_RESTORES)
    if (running := find_restore_in_progress(state, stack)) is not None:
        raise Conflict(
            f"restore {running.number} of stack {stack!r} is in progress: `hivemind backup restores {stack}` shows it,"
            f" and `hivemind backup undo {stack}` cancels it"
        )
    # Right after a failure or `admin recover`, the leader needs a few seconds to mark the nodes as lost.
    with trio.move_on_after(_DETECTION_TIMEOUT_S):
        await call.deps.replica.watch.wait_until(lambda: not _list_silent_nodes(call.deps.replica.state, stack))
    lost = list_lost_data(state := call.state, stack)
    if not lost and is_cut_off_from_leader(call.deps.cluster):
        # Only a leader marks nodes as lost, so not even a dry run may report that nothing is.
        await call.deps.cluster.read_barrier()
    if not lost and (silent := _list_silent_nodes(state, stack)):
        raise Conflict(
            f"node {silent[0]} has data of stack {stack!r}, and is not marked as lost yet: try again shortly"
        )
    plan = plan_recovery(state, await find_sources(call, stack, lost))
    data, unfenced = [_describe_item(each, call.now_s) for each in plan.items], list_unfenced_nodes(state, plan)
    losses = [f"{each.name} loses {each.loses}" for each in data if each.loses]
    losses += (f"node {each} must be powered off" for each in unfenced)
    if not body.dry_run:
        if body.plan not in (None, plan.id):
            raise Conflict("plan: the sources have changed since the dry run, so nothing was done: check the new plan")
        if lost and not plan.sources:
            reasons = (
                f"{each.lost.title} ({'; '.join(each.problems) or 'no replica or backup'})" for each in plan.items
            )
            raise Conflict(f"nothing can be recovered now: {', '.join(reasons)}")
        if losses and not body.confirm:
            raise Conflict(f"{'; '.join(losses)}: confirm this with --yes (`confirm` in the API)")
    row = await _submit(call, stack, plan, dry_run=body.dry_run) if plan.sources else None
    steps = [step for each in plan.items for step in _list_steps(state, each)]
    if row is not None and (update := make_folder_update_step(state, row)) is not None:
        steps.append(update)
    return Response(
        StackRecovery(
            stack=stack,
            plan=plan.id,
            data=data,
            unfenced_nodes=unfenced,
            needs_confirmation=bool(losses),
            warnings=[*_warn_about_mixed_times(state, stack, plan, call.now_s), *(row.warnings if row else ())],
            next_steps=list(dict.fromkeys(steps)),
            restore=None if row is None or body.dry_run else make_restore_detail(call.state, row),
        )
    )


async def _submit(call: Call, stack: str, plan: RecoveryPlan, *, dry_run: bool) -> Restore:
    state, row = call.state, make_recovery_restore(stack, plan, submission.make_restore_author(call))
    for each in (each for each in row.volumes if each.source == "dump" and each.backup and each.backup.schedule):
        schedule = state.backup_schedules[each.backup.schedule if each.backup else ""]
        authorise_backup_schedule_dump(state, call.identity, schedule.spec)
        authorise_dump_commands(state, call.identity, schedule.spec.volume, each.app)
    promotions = dict[str, PromoteCopy]()
    for each in row.promotions:
        key = find_volume_key(state, stack, each.name)
        authorise_co_mounted_volumes(call, state.volumes[key])
        promotions.setdefault(state.group_by_volume[key], PromoteCopy(key, each.node_id))
    return (await submission.admit_and_commit_restore(call, row, list(promotions.values()), dry_run=dry_run))[0]


def _list_steps(state: State, item: RecoveryItem) -> Iterator[NextStep]:
    if item.constraint is not None:
        yield make_constraint_step(state, item.lost.stack, item.constraint)
    elif item.source is None and item.is_blocked:
        text = f"Resolve the problem with the source of {item.lost.title}, then recover again."
        yield NextStep(
            action="recover", text=text, person="investigate", template=("stack", "recover", item.lost.stack)
        )
    elif item.source is None:
        yield from list_steps_without_source(state, item.lost)


def _list_silent_nodes(state: State, stack: str) -> list[str]:
    """Return the nodes with the stack's data that do not respond, although they are not marked as lost yet."""
    homes = {each.node_id for each in list_data_volumes(state, stack)} | set(map_host_path_homes(state, stack).values())
    return [
        node.id
        for node in map(state.nodes.get, sorted(filter(None, homes)))
        if node is not None and not is_node_lost_or_removed(state, node.id)
        if node.condition(ConditionKind.UNREACHABLE) or has_not_rejoined_since_recovery(state, node.id)
    ]


def _describe_item(item: RecoveryItem, now_s: float) -> RecoveredData:
    source = item.source
    return RecoveredData(
        name=item.lost.name,
        lost_node=item.lost.node_id,
        source=None if source is None else source.kind,
        description="no source" if source is None else source.title,
        data_at=None if source is None else format_utc(source.at_s),
        age_s=None if source is None else round(max(0.0, now_s - source.at_s), 3),
        loses="" if source is None or source.is_lossless else f"all writes after {format_utc(source.at_s)[:19]}Z",
        problems=list(item.problems),
    )


def _warn_about_mixed_times(state: State, stack: str, plan: RecoveryPlan, now_s: float) -> Iterator[str]:
    times_s = [now_s if each.is_lossless else each.at_s for each in plan.sources]
    lost = {each.lost.volume.name for each in plan.items if each.lost.volume is not None}
    if times_s and any(each.name not in lost and each.node_id for each in list_data_volumes(state, stack)):
        times_s.append(now_s)
    if times_s and max(times_s) - min(times_s) > _SAME_TIME_S:
        consistent = f" `hivemind backup restore {stack}` returns all of them to one older time instead."
        yield (
            "The stack's volumes will be from different times, so rows may refer to files that are missing."
            + consistent * (state.backup_policy is not None)
        )


ROUTES = (
    Route(
        method="POST",
        path="/stacks/{stack_name}/recover",
        access=Access.SELF,
        handler=recover_stack,
        body=StackRecoveryBody,
        answer=StackRecovery,
        batchable=False,
        replicated=False,
    ),
)
