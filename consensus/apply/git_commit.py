"""Keeps the commit that a git stack reports in step with its current deploy."""

from __future__ import annotations

from msgspec.structs import replace

from consensus.apply.draft import Draft
from consensus.model.pipeline import Pipeline
from consensus.model.pipeline_run import Commit
from consensus.model.pipeline_stack import DeployedCommit
from consensus.model.stack_deploy import make_deploy_id
from consensus.model.stack_state import CurrentDeploy
from consensus.queries.git_stacks import find_commit, find_stack_pipeline
from consensus.queries.stack_drift import take_fingerprints
from consensus.store.state import State


def follow(draft: Draft, stack: str, current: CurrentDeploy) -> None:
    """Record the commit of a new current deploy. One from other files leaves the commit, and shows as drift."""
    state, source = draft.state, current.source
    pipeline = find_stack_pipeline(state, stack)
    if pipeline is None or not (source.commit or source.restores or current.restore):
        return
    row = state.stack_deploys.get(make_deploy_id(stack, current.number))
    if row is not None and not current.restore and row.finished_at_s not in (None, draft.time_s):
        return  # An upgrade has only recorded an earlier deploy, whose drift stays.
    before, objects = pipeline.running_commit, take_fingerprints(state, stack)
    if before is not None and row is not None and not (current.restore or source.run_id or source.restores):
        # A change of settings leaves the drift of the other services.
        changed = {f"{each.kind}/{each.name}" for each in row.changes}
        objects = {key: each for key, each in before.objects.items() if key not in changed} | {
            key: each for key, each in objects.items() if key in changed or key.startswith("config-file/")
        }
    commit = find_commit(state, pipeline, source.commit) or Commit(hash=source.commit)
    installed = DeployedCommit(
        commit=commit, is_rollback=_is_rollback(state, pipeline, current), at_s=draft.time_s, objects=objects
    )
    draft.put(replace(pipeline, installed=installed))


def _is_rollback(state: State, pipeline: Pipeline, current: CurrentDeploy) -> bool:
    source, deployed = current.source, pipeline.deployed
    if source.run_id and not current.restore:
        run = state.pipeline_runs.get(source.run_id)
        return run is not None and run.reason == "rollback"
    return deployed is not None and (deployed.is_rollback or deployed.commit.hash != source.commit)
