"""API views of a stack's drift from its desired state, with the commands that fix it.

Drift consists of requested changes that are not applied yet, and of manual changes to services.
"""

import math
from collections.abc import Iterator
from typing import Literal

from msgspec import Struct

from consensus.apply.content_drift import map_manual_edits_by_service
from consensus.apply.manual_changes import map_manual_changes
from consensus.model.moment import Moment, find_latest
from consensus.model.pipeline import Pipeline
from consensus.model.pipeline_run import PipelineRunStatus
from consensus.model.stack_rendering import Unapplied
from consensus.queries.deploys.git_stacks import (
    find_run_of_desired_commit,
    find_stack_pipeline,
    list_runs_newest_first,
    map_rotated_secrets,
)
from consensus.queries.deploys.stack_deploys import find_deploy_that_read_secrets, find_row_by_name, list_deploys
from consensus.queries.deploys.stack_rendering import find_rendering
from consensus.queries.deploys.stack_state import find_current_deploy
from consensus.queries.network.unserved_domains import (
    explain_unserved_domain,
    list_unserved_domains,
    suggest_deploy_command,
)
from consensus.queries.stacks.migrated_data import find_migration_behind_schema
from consensus.queries.volumes.data_holds import explain_data_hold, is_held
from consensus.store.state import State


class StackUnapplied(Struct, frozen=True, kw_only=True):
    """A change that a user has requested, but that is not applied to the stack's services.

    Attributes:
        kind: `commit` if the newest commit is not deployed. `domain` for a saved domain that nothing serves. `variable`
            for a stack variable that takes effect with the next deploy of the files. `update` for a service whose
            update has failed. `setting` for any other saved setting that no deploy has applied. `service` for a worker
            or cron job that does not run because the service that it extends is gone. `volume` for a volume that a
            setting mounts in a service that is gone, for example after a rename.
        service: the affected service. Empty if the change concerns the whole stack.
        name: the commit hash, the domain, the variable, the volume, or the fields of the update. Empty if unknown.
            Variable names are shown only to users with permission to read them.
        message: the cause, and the command that fixes it.
    """

    kind: Literal["commit", "domain", "variable", "update", "setting", "service", "volume"]
    service: str = ""
    name: str = ""
    message: str


class StackManualChange(Struct, frozen=True, kw_only=True):
    """A service that differs from the stack's files and settings. The next deploy of the files reverts the change.

    Attributes:
        fields: the fields that differ, such as ``image`` or ``env.DEBUG``, or ``deleted`` if the service is gone.
    """

    service: str
    fields: list[str]


def describe_unapplied_changes(state: State, stack: str, *, shows_variables: bool) -> list[StackUnapplied]:
    """Return the stack's unapplied changes, most important first.

    Variable names are omitted unless `shows_variables` is true.
    """
    pipeline, rendering = find_stack_pipeline(state, stack), find_rendering(state, stack)
    found = [] if pipeline is None else list(_describe_undeployed_commit(state, pipeline))
    found += (
        _convert(each, each.name, explain_unserved_domain(state, stack, each))
        for each in list_unserved_domains(state, stack)
    )
    found += _describe_skipped_migration(state, stack)
    others = [] if rendering is None else [each for each in rendering.unapplied if each.kind != "domain"]
    rotated = {} if pipeline is None else map_rotated_secrets(state, pipeline, _find_last_secret_read(state, pipeline))
    remedy = f"{suggest_deploy_command(state, stack)} deploys it" if others or rotated else ""
    for each in others:
        if each.kind in ("service", "volume"):
            explain = _explain_missing_parent_service if each.kind == "service" else _explain_unmounted_volume
            found.append(_convert(each, each.name, explain(stack, each)))
            continue
        name = each.name if shows_variables else _format_without_variable_names(each)
        app = find_row_by_name(state, "apps", stack, each.service) if each.service else None
        hold = explain_data_hold(app.name) if app is not None and is_held(state, app.name) else ""
        found.append(_convert(each, name, hold or f"{_describe_unapplied_setting(each, name)}; {remedy}"))
    for variable, secret in rotated.items():
        name = variable if shows_variables else ""
        subject = f"secret {secret}" + f" of the variable {name}" * bool(name) if shows_variables else "a secret"
        message = f"{subject} was changed after the last deploy; {remedy}"
        found.append(StackUnapplied(kind="variable", name=name, message=message))
    return list(dict.fromkeys(found))


def describe_manual_changes(state: State, stack: str, *, shows_variables: bool) -> list[StackManualChange]:
    """Return the stack's manual changes, by service.

    Unless `shows_variables` is true, all variables are reported as the single field ``env``.
    """
    changes = map_manual_changes(state, stack)
    for service, fields in map_manual_edits_by_service(state, stack).items():
        changes[service] = sorted({*changes.get(service, ()), *fields})
    return [
        StackManualChange(service=service, fields=fields if shows_variables else _collapse_to_top_level_fields(fields))
        for service, fields in sorted(changes.items())
    ]


def _describe_undeployed_commit(state: State, pipeline: Pipeline) -> Iterator[StackUnapplied]:
    """Yield the newest commit if it is not deployed, and no pipeline run is about to deploy it."""
    runs, run, running = (
        list_runs_newest_first(state, pipeline),
        find_run_of_desired_commit(state, pipeline),
        pipeline.running_commit,
    )
    if not runs or not all(each.status.ended for each in runs):
        return
    trigger, wanted = (
        suggest_deploy_command(state, pipeline.namespace),
        "" if run is None or run.commit is None else run.commit.hash,
    )
    if running is not None and wanted in ("", running.commit.hash):
        return
    run = run or runs[0]
    if run.has_deployed:
        cause = f"a rollback or restore has replaced it; {trigger} deploys it again"
    elif run.status is PipelineRunStatus.CANCELED:
        cause = f"its run was cancelled; {trigger} deploys it"
    else:
        cause = f"its run has failed; fix the cause, then push or run {trigger}"
    subject = f"commit {wanted[:10]}" if wanted else "the newest commit"
    yield StackUnapplied(kind="commit", name=wanted, message=f"{subject} is not deployed, because {cause}")


def _describe_skipped_migration(state: State, stack: str) -> Iterator[StackUnapplied]:
    """Yield the migration that the next deploy of the files would fail on again."""
    if (found := find_migration_behind_schema(state, stack)) is not None:
        row, name = found
        message = (
            f"the migration {name} failed in deploy {row.number}, and has been skipped since, because a newer version"
            " has run on the data; add that version's migration files before the next deploy"
        )
        yield StackUnapplied(kind="update", service=name, message=message)


def _find_last_secret_read(state: State, pipeline: Pipeline) -> Moment:
    """Return when the secrets that the stack's variables refer to were last read for the running version.

    Its time is infinite if nothing runs.
    """
    stack, deployed = pipeline.namespace, pipeline.deployed
    if (current := find_current_deploy(state, stack)) is None or deployed is None:
        return Moment(math.inf)
    rows = list_deploys(state, stack)
    # The deploy of the last run may have been pruned.
    run = next((each for each in list_runs_newest_first(state, pipeline) if each.has_deployed), None)
    read = next((row.creation for row in rows if run and row.source.run_id == run.id), deployed.moment)
    reader, target = find_deploy_that_read_secrets(rows, current.number, find_rendering(state, stack))
    if reader is not None and (target != current.number or reader.source.settings or reader.source.keeps_secrets):
        read = reader.creation
    # A restore writes the secrets together with the services that use them.
    return find_latest([read, *(row.swap for row in state.list_restores(stack))])


def _describe_unapplied_setting(setting: Unapplied, name: str) -> str:
    if setting.kind == "update":
        return f"the update of {setting.service}{f' ({name})' * bool(name)} has not taken effect"
    if setting.kind == "variable":
        return f"{f'the variable {name}' if name else 'a variable'} takes effect only with the next deploy of the files"
    subject = f"the setting {name}" if name else "a saved setting"
    return f"{subject}{f' of {setting.service}' * bool(setting.service)} is not deployed"


def _explain_missing_parent_service(stack: str, setting: Unapplied) -> str:
    return (
        f"{setting.service} does not run, because it extends {setting.name}, which is gone; use `hivemind set"
        f" {setting.service} -n {stack} --extends SERVICE`, or `hivemind unset {setting.service} -n {stack} --all`"
    )


def _explain_unmounted_volume(stack: str, setting: Unapplied) -> str:
    return (
        f"no service mounts volume {setting.name}, because {setting.service} is gone; use `hivemind set SERVICE -n"
        f" {stack} -v {setting.name}:PATH`, or `hivemind unset {setting.service} -n {stack} --all`"
    )


def _format_without_variable_names(setting: Unapplied) -> str:
    return ", ".join(_collapse_to_top_level_fields(setting.name.split(", "))) if setting.kind == "update" else ""


def _collapse_to_top_level_fields(fields: list[str]) -> list[str]:
    return list(dict.fromkeys(name.partition(".")[0] for name in fields))


def _convert(setting: Unapplied, name: str, message: str) -> StackUnapplied:
    return StackUnapplied(kind=setting.kind, service=setting.service, name=name, message=message)
