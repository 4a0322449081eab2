"""Keeps a Git-deployed stack's reported commit and pipeline alert in sync with its current deploy.

The commit is stored with fingerprints (hashes) of the stack's objects. An object that later differs from its
fingerprint is reported as drift.
"""

from msgspec import UNSET
from msgspec.structs import replace

from consensus.apply import alert
from consensus.apply.draft import Draft
from consensus.apply.manual_changes import map_manual_changes
from consensus.apply.stack_checkpoint import delete_checkpoint_if_unneeded
from consensus.log.feature_levels import PAUSES, STACK_INTENT, SUPERSEDED_RUN_ALERTS
from consensus.model.alert import AlertKind
from consensus.model.app_spec import AppSpec
from consensus.model.job import JobSpec
from consensus.model.moment import NEVER
from consensus.model.namespace import strip_namespace
from consensus.model.pipeline import Pipeline
from consensus.model.pipeline_run import Commit, PipelineRun
from consensus.model.pipeline_stack import DeployedCommit, Fingerprints
from consensus.model.stack_deploy import StackDeployStatus, make_deploy_id
from consensus.model.stack_rendering import Rendering
from consensus.model.stack_state import CurrentDeploy
from consensus.queries.deploys.git_stacks import (
    find_commit,
    find_last_finished_run,
    find_run_of_desired_commit,
    find_stack_pipeline,
)
from consensus.queries.deploys.stack_deploys import list_deploys
from consensus.queries.deploys.stack_rendering import find_rendering
from consensus.queries.deploys.stack_state import find_creation, find_current_deploy
from consensus.queries.stacks.stack_drift import fingerprint_spec, fingerprint_stack_objects
from consensus.store.state import State


def record_deployed_commit(draft: Draft, stack: str, current: CurrentDeploy) -> None:
    """Record the commit of a stack's new current deploy.

    A deploy of files that did not come from Git leaves the commit unchanged, and shows as drift.
    """
    state, source = draft.state, current.source
    pipeline = find_stack_pipeline(state, stack)
    if pipeline is None or not (source.commit or source.restores or current.restore):
        return
    row = state.stack_deploys.get(make_deploy_id(stack, current.number))
    if row is not None and not current.restore and row.finished_at_s not in (None, draft.time_s):
        return  # An upgrade has merely recorded an earlier deploy, so keep its drift.
    before, objects = pipeline.running_commit, fingerprint_stack_objects(state, stack)
    is_of_settings = not (current.restore or source.run_id or source.restores)
    rendering = find_rendering(state, stack) if state.feature_level >= STACK_INTENT else None
    if is_of_settings and rendering is not None:
        objects = _compute_expected_fingerprints(state, stack, rendering, before, objects)
    elif is_of_settings and before is not None and row is not None:
        # A settings change must not hide the drift of the services that it did not change.
        changed = {f"{each.kind}/{each.name}" for each in row.changes}
        objects = {key: each for key, each in before.objects.items() if key not in changed} | {
            key: each for key, each in objects.items() if key in changed or key.startswith("config-file/")
        }
    commit = find_commit(state, pipeline, source.commit) or Commit(hash=source.commit)
    installed = DeployedCommit(
        commit=commit,
        is_rollback=_is_pipeline_rollback(state, pipeline, current),
        at_s=draft.time_s,
        index=draft.moment_index or UNSET,
        objects=objects,
    )
    draft.put(replace(pipeline, installed=installed))
    resolve_failed_run_if_deployed(draft, stack)


def _compute_expected_fingerprints(
    state: State, stack: str, rendering: Rendering, before: DeployedCommit | None, present: Fingerprints
) -> Fingerprints:
    """Return the object hashes that the stack should have after a settings change.

    Objects that were changed manually must still differ from their hashes, so that they show as drift.
    """
    old, since = (present, NEVER) if before is None else (before.objects, before.moment)
    changed: dict[str, set[str]] = {}
    for row in list_deploys(state, stack):
        if (row.finished_at_s is None or row.end.is_after(since)) and row.status is not StackDeployStatus.ROLLED_BACK:
            for each in (each for each in row.changes if each.change != "none"):
                changed.setdefault(f"{each.kind}/{each.name}", set()).update(each.fields)
    expected = {key: each for key, each in old.items() if key not in changed}
    expected |= {
        key: each
        for key, each in present.items()
        if key in changed or (key.startswith("config-file/") and key not in old)
    }
    manual = map_manual_changes(state, stack, rendering)
    stop_fields = {"replicas", "suspended"} if state.feature_level >= PAUSES else {"replicas"}
    specs: list[tuple[str, AppSpec | JobSpec]] = [
        *(("app", each) for each in rendering.apps.values()),
        *(("job", each) for each in rendering.jobs.values()),
    ]
    for kind, spec in specs:
        key, rendered = f"{kind}/{strip_namespace(spec.name)}", fingerprint_spec(state, spec)
        fields = dict(present.get(key, rendered))
        # Scaling and stopping count as drift, even when they do not count as manual changes.
        for name in {each.partition(".")[0] for each in manual.get(strip_namespace(spec.name), ())} | stop_fields:
            is_open = name == "replicas" and strip_namespace(spec.name) in rendering.unsized
            is_changed = key not in old or name in changed.get(key, ()) or (before is None and not is_open)
            origin = old[key] if not is_changed else present.get(key, rendered) if is_open else rendered
            fields.pop(name, None)
            fields |= {name: origin[name]} if name in origin else {}
        expected[key] = dict(sorted(fields.items()))
    return dict(sorted(expected.items()))


def resolve_failed_run_if_deployed(draft: Draft, stack: str) -> None:
    """Mark a failed pipeline run's commit as deployed if a later deploy installed it, and resolve its alert."""
    state = draft.state
    pipeline, current = find_stack_pipeline(state, stack), find_current_deploy(state, stack)
    if state.feature_level < STACK_INTENT or pipeline is None or pipeline.installed is None or current is None:
        return
    run = find_run_of_desired_commit(state, pipeline)
    if (
        run is None
        or run.commit is None
        or run.ended_at_s is None
        or not _is_failed_commit_deployed(state, run, current)
    ):
        return
    draft.put(replace(run, deployed_by=current.number))
    # Keep the run's own time, because it decides who may redeploy its commit with the owner's permissions.
    deployed = DeployedCommit(
        commit=run.commit,
        at_s=run.ended_at_s,
        index=run.ended_index or UNSET,
        objects=pipeline.installed.objects,
    )
    draft.put(replace(pipeline, deployed=deployed, installed=replace(pipeline.installed, is_rollback=False)))
    if (checkpoint := state.last_deploys.get(stack)) is not None and checkpoint.is_of_run:
        delete_checkpoint_if_unneeded(draft, stack)
    last = find_last_finished_run(draft.state, pipeline)
    # The deploy of a cancelled run continues, and its success supersedes the failure of an earlier run.
    if last is None or last.has_deployed or (state.feature_level >= SUPERSEDED_RUN_ALERTS and last.number < run.number):
        alert.resolve_alert_of_kind(draft, AlertKind.PIPELINE_FAILED, pipeline.name)


def _is_failed_commit_deployed(state: State, run: PipelineRun, current: CurrentDeploy) -> bool:
    """Return whether the run's commit has become the current deploy, although the run has not succeeded."""
    if run.has_deployed or run.commit is None or run.commit.hash != current.source.commit or not current.number:
        return False
    own = next((row for row in list_deploys(state, run.namespace) if row.source.run_id == run.id), None)
    if own is None:
        # The run failed before its deploy, or that deploy was pruned. Then only a commit that is new to the stack
        # proves a repair.
        deployed = state.pipelines[run.pipeline].deployed
        is_later = find_creation(state, run.namespace, current).is_after(run.creation)
        return is_later and (deployed is None or deployed.commit.hash != run.commit.hash)
    if own.status is StackDeployStatus.SUCCEEDED:
        # If the run ended after its deploy, a Helm hook failed, which only a new run repeats. If it ended before, it
        # merely timed out.
        return own.end.is_after(run.end)
    return current.number > own.number


def _is_pipeline_rollback(state: State, pipeline: Pipeline, current: CurrentDeploy) -> bool:
    source, deployed = current.source, pipeline.deployed
    if source.run_id and not current.restore:
        run = state.pipeline_runs.get(source.run_id)
        return run is not None and run.reason == "rollback"
    wanted = find_run_of_desired_commit(state, pipeline) if state.feature_level >= STACK_INTENT else None
    if wanted is not None and wanted.commit is not None and wanted.commit.hash == source.commit:
        return False
    return deployed is not None and (deployed.is_rollback or deployed.commit.hash != source.commit)
