"""Builds the checkpoint of a stack deploy: the previous state of the objects that it changes, for rollback."""

from collections.abc import Iterator, Mapping, Sequence

from msgspec.structs import replace

from api.deploy_engine.model.desired_state import HOOK
from api.deploy_engine.plan.changes import PlannedChange
from api.deploy_engine.plan.stages import DeployPlan, FirstStage, plan_adoption_stage
from api.seeded_random import RANDOM
from api.views.stack import find_stack_files_secret
from consensus.apply.name_resolution import to_user_facing_spec
from consensus.apply.stack_objects import list_succeeded_one_shots, map_stopped_replica_counts
from consensus.commands import SetStackCheckpoint
from consensus.model.added_database import find_added_database_volume
from consensus.model.app_spec import AppSpec
from consensus.model.job import JobSpec
from consensus.model.stack_checkpoint import ReplacedObjects, StackCheckpoint
from consensus.model.stack_deploy import StackDeployStatus
from consensus.queries.deploys.stack_deploys import (
    find_newest_settings_version,
    find_rollback_checkpoint,
    find_row_by_name,
    is_broken,
    list_deploys,
)
from consensus.queries.deploys.stack_rendering import find_rendering
from consensus.queries.deploys.stack_state import find_current_deploy
from consensus.queries.stacks.stack_drift import list_stack_objects
from consensus.store.state import State

Names = Mapping[str, Sequence[str]]
"""Unqualified object names by kind: app, job or network-policy."""
_KINDS = ("app", "job", "network-policy")
_SERVED = (StackDeployStatus.FINISHING, StackDeployStatus.SUCCEEDED)


def make_checkpoint(
    state: State,
    stack: str,
    planned: Sequence[PlannedChange],
    *,
    first: FirstStage | None = None,
    is_of_run: bool,
    extends: bool = False,
    has_more: bool = False,
) -> StackCheckpoint | None:
    """Return the rollback checkpoint for a deploy that applies `planned`, or None if it needs none.

    A first deploy, for example, needs none.

    `extends` says that the stack's existing checkpoint stays the rollback target. `has_more` says that further changes
    follow.
    """
    if all(kind == "network-policy" for kind, _ in list_stack_objects(state, stack)):
        return None
    names = list_changed_names(planned)
    known, is_changing = state.last_deploys.get(stack), any(names.values())
    extends = extends or (is_of_run and _is_checkpoint_of_failed_runs(state, stack))
    if known is not None and (extends or (known.is_open and not is_changing)):
        found = replace(
            known, before=_merge_replaced_objects(known.before, capture_objects_for_rollback(state, stack, names))
        )
    elif is_changing or first is not None or has_more:
        earlier = None if known is None else known.before
        before = capture_objects_for_rollback(state, stack, names)
        found = StackCheckpoint(
            stack=stack, id=make_checkpoint_id(), is_of_run=is_of_run, before=before, earlier=earlier
        )
    else:
        return None
    return replace(found, is_open=first is not None, coming_ports={} if first is None else first.coming_ports)


def deploys_first_code(plan: DeployPlan) -> bool:
    """Return whether a deploy adds the first other service to a stack that has only added databases.

    It counts as the stack's first deploy: a rollback would only delete the services that settings can still repair.
    """

    def is_code(spec: object) -> bool:
        return isinstance(spec, JobSpec) or (isinstance(spec, AppSpec) and find_added_database_volume(spec) is None)

    has_code = any(is_code(spec) for _, spec in list_stack_objects(plan.state, plan.stack))
    return not has_code and any(map(is_code, plan.wanted.workloads))


def _is_checkpoint_of_failed_runs(state: State, stack: str) -> bool:
    """Return whether the stack's checkpoint was made by pipeline runs, none of whose deploys has served traffic.

    A successful run deletes the checkpoint, but a run that is superseded by a newer one ends before its deploy does.
    """
    known = state.last_deploys.get(stack)
    served = (row for row in list_deploys(state, stack) if row.status in _SERVED)
    return known is not None and known.is_of_run and all(find_rollback_checkpoint(state, row) is None for row in served)


def make_adoption_checkpoint(plan: DeployPlan) -> StackCheckpoint:
    """Return the checkpoint for a first deploy that adopts a running Compose project.

    A rollback to it deletes the stack's services.
    """
    before = capture_objects_for_rollback(plan.state, plan.stack, list_changed_names(plan.changes))
    coming = plan_adoption_stage(plan).coming_ports
    return StackCheckpoint(stack=plan.stack, id=make_checkpoint_id(), is_open=True, before=before, coming_ports=coming)


def make_checkpoint_id() -> str:
    return RANDOM.randbytes(8).hex()


def plan_checkpoint_write(state: State, stack: str, checkpoint: StackCheckpoint | None) -> list[SetStackCheckpoint]:
    """Return the command, if any, that stores a deploy's checkpoint.

    Even a deploy that changes nothing clears a recorded failure.
    """
    known = state.last_deploys.get(stack)
    wanted = checkpoint or known
    if wanted is not None and wanted.failure is not None:
        wanted = None if wanted.has_nothing_to_roll_back else replace(wanted, failure=None)
    return [] if wanted == known else [SetStackCheckpoint(stack, wanted)]


def list_changed_names(planned: Sequence[PlannedChange]) -> Names:
    """Return the names of the objects that a plan creates, updates or deletes, except a Helm chart's hooks."""
    changes = [each for each in planned if each.verb in ("create", "update", "delete")]
    own = [each for each in changes if each.spec is None or HOOK not in each.spec.labels]
    return {kind: [each.name for each in own if each.kind == kind] for kind in _KINDS}


def capture_objects_for_rollback(state: State, stack: str, names: Names) -> ReplacedObjects:
    """Capture the current state of the named objects."""
    apps = {name: find_row_by_name(state, "apps", stack, name) for name in names["app"]}
    jobs = {name: find_row_by_name(state, "jobs", stack, name) for name in names["job"]}
    files = find_stack_files_secret(state, stack)
    return ReplacedObjects(
        apps={name: app and to_user_facing_spec(state, app.spec, pins=True) for name, app in apps.items()},
        jobs={name: job and to_user_facing_spec(state, job.unpaused_spec) for name, job in jobs.items()},
        policies={name: state.network_policies.get(name) for name in names["network-policy"]},
        down=[name for name, app in apps.items() if app is not None and is_broken(state, app)],
        files_version=0 if files is None else files.version,
        settings_version=find_newest_settings_version(state, stack),
        completed=sorted({*list_succeeded_one_shots(state, stack), *_list_unchanged_one_shot_services(state, stack)}),
        stopped=map_stopped_replica_counts(state, stack),
        rendering=find_rendering(state, stack),
    )


def _list_unchanged_one_shot_services(state: State, stack: str) -> Iterator[str]:
    """Yield the one-shot services, such as migrations, whose specs still match the last successful deploy.

    A restore runs these services again, and they may not finish. A rollback must still replace newer specs with these.
    """
    if (current := find_current_deploy(state, stack)) is None:
        return
    for name in current.objects.completed:
        app, proven = find_row_by_name(state, "apps", stack, name), current.objects.apps.get(name)
        if app is None or proven is None:
            continue
        if replace(to_user_facing_spec(state, app.spec, pins=True), replicas=proven.replicas) == proven:
            yield name


def _merge_replaced_objects(known: ReplacedObjects, later: ReplacedObjects) -> ReplacedObjects:
    added = later.apps.keys() - known.apps.keys()
    return replace(
        known,
        apps=later.apps | known.apps,
        jobs=later.jobs | known.jobs,
        policies=later.policies | known.policies,
        down=[*known.down, *(name for name in later.down if name not in known.apps)],
        completed=sorted(({*known.completed} - added) | ({*later.completed} & added)),
        stopped=later.stopped | known.stopped,
    )
