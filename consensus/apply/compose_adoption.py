"""Applies the stages of an adoption: the takeover of a running Compose project by a stack deploy.

The project's node reports each stage: copying the data, stopping the project, and binding the volumes. A failed
adoption is aborted and reverted.
"""

from msgspec.structs import replace

from consensus.apply import adopted_volumes, stack_deploy
from consensus.apply.draft import Draft
from consensus.apply.stack_checkpoint import drop_checkpoint_if_no_apps
from consensus.commands import (
    AbortAdoption,
    BindAdoptedVolumes,
    DeleteAdoption,
    ReportAdoptionProgress,
    RevertAdoption,
    StopAdoptedProject,
)
from consensus.model.compose_adoption import Adoption, AdoptionStage
from consensus.model.stack_deploy import StackDeploy, StackDeployStatus
from consensus.outcomes import AnyOutcome, Done, conflict
from consensus.queries.deploys.stack_deploys import find_newest_deploy, list_deploys
from consensus.queries.volumes.adoptions import explain_block_by_adoption, is_deploy_over_or_rolling_back

_CHANGED = "the adoption has ended or changed meanwhile"


def _find_copying_adoption(draft: Draft, deploy: str) -> tuple[StackDeploy, Adoption] | None:
    row = draft.state.stack_deploys.get(deploy)
    if row is None or row.adoption is None or not row.adoption.is_copying or is_deploy_over_or_rolling_back(row):
        return None
    return row, row.adoption


def record_copy_progress(draft: Draft, command: ReportAdoptionProgress) -> AnyOutcome:
    if (found := _find_copying_adoption(draft, command.deploy)) is None:
        return conflict(_CHANGED)
    row, adoption = found
    # Do not bump the deploy's version, or progress reports would make a concurrent cancellation fail.
    adoption = replace(adoption, copied_bytes=command.copied_bytes, total_bytes=command.total_bytes)
    draft.put(replace(row, adoption=adoption))
    return Done()


def enter_project_stopping_stage(draft: Draft, command: StopAdoptedProject) -> AnyOutcome:
    if (found := _find_copying_adoption(draft, command.deploy)) is None:
        return conflict(_CHANGED)
    row, adoption = found
    if adoption.stage is AdoptionStage.COPYING:
        stopping = replace(adoption, stage=AdoptionStage.STOPPING, containers=command.containers)
        stack_deploy.store_deploy_changes(draft, row, adoption=stopping)
    return Done()


def bind_volumes_to_copied_data(draft: Draft, command: BindAdoptedVolumes) -> AnyOutcome:
    found = _find_copying_adoption(draft, command.deploy)
    if found is None or found[1].stage is not AdoptionStage.STOPPING:
        return conflict(_CHANGED)
    row, adoption = found
    if reason := adopted_volumes.explain_volume_bind_blocker(draft.state, row.stack, adoption):
        return abort(draft, AbortAdoption(row.id, reason))
    adopted_volumes.bind_copied_data(draft, row.stack, adoption)
    stack_deploy.store_deploy_changes(draft, row, adoption=replace(adoption, stage=AdoptionStage.STARTING))
    return Done()


def abort(draft: Draft, command: AbortAdoption) -> AnyOutcome:
    if (found := _find_copying_adoption(draft, command.deploy)) is None:
        return conflict(_CHANGED)
    stack_deploy.store_deploy_changes(draft, found[0], status=StackDeployStatus.ROLLING_BACK, message=command.reason)
    return Done()


def record_adoption_reverted(draft: Draft, command: RevertAdoption) -> AnyOutcome:
    row = draft.state.stack_deploys.get(command.deploy)
    if row is None or row.adoption is None or not row.adoption.is_open or not is_deploy_over_or_rolling_back(row):
        return conflict(_CHANGED)
    row = replace(row, adoption=replace(row.adoption, stage=AdoptionStage.REVERTED))
    if command.problem:
        message = f"{row.message}; the compose project is not fully restored: {command.problem}"
        row = replace(row, status=StackDeployStatus.FAILED, message=message)
    stack_deploy.store_deploy_changes(draft, row)
    return Done()


def delete(draft: Draft, command: DeleteAdoption) -> AnyOutcome:
    if reason := explain_block_by_adoption(draft.state, command.stack):
        return conflict(reason)
    newest = find_newest_deploy(draft.state, command.stack)
    if newest is not None and newest.adoption is not None and newest.adoption.stage is not AdoptionStage.SWITCHED:
        for row in list_deploys(draft.state, command.stack):
            draft.delete(StackDeploy, row.id)
        drop_checkpoint_if_no_apps(draft, command.stack)
    return Done()
