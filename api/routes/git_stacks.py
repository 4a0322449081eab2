"""API routes for stacks that are deployed from a git repository: connect, detach and roll back.

A pipeline with the stack's name does the actual deploys.
"""

from typing import Annotated

import msgspec
from msgspec import Meta, Struct

from api.dispatch.batch import Operation, run_atomically
from api.dispatch.call import Call, raise_for_problems
from api.http.errors import Conflict, InternalError, InvalidRequest, NotFound, require_feature_level
from api.http.responses import Message, Response
from api.resources.name_resolution import get_read_permission
from api.resources.route import Route
from api.routes.new_stacks import choose_main_or_default_branch
from api.routes.stacks import parse_stack_name, plan_git_disconnect
from api.views.pipeline import PipelineDetail
from api.views.stack_git_source import StackSourceBody
from consensus.apply.pipeline_run import runs_of
from consensus.authorization.access import VIEW_ENV, Access, RequiredPermission
from consensus.commands import RollBackPipeline
from consensus.log.feature_levels import GIT_STACKS
from consensus.model.pipeline import Pipeline
from consensus.model.pipeline_run import Commit, PipelineRunStatus
from consensus.model.stack_deploy import StackDeploy, StackDeployStatus
from consensus.outcomes import RunStarted
from consensus.queries.deploys.git_stacks import find_stack_pipeline, map_rotated_secrets
from consensus.queries.deploys.stack_deploys import list_deploys
from consensus.queries.namespace_authorization import make_namespace_lookup
from consensus.store.name_resolution import find_row_key
from consensus.store.state import State
lazy from api.stacks.settings.rollback import list_variables_changed_since_deploy
lazy from api.stacks.settings.rollback_secrets import warn_of_secrets_in_commit

_DEPLOY_PERMISSION = RequiredPermission(Access.OPERATE, "apps:create")


class StackRollbackBody(Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    """The commit to roll back to. The body is optional.

    Attributes:
        commit: the hash of a previously deployed commit, or at least its first four digits. Defaults to the last
            deployed commit other than that of the newest run.
        deploy: the deploy of that commit whose variables are compared with the current ones. Defaults to its last
            deploy.
    """

    commit: Annotated[str, Meta(max_length=64)] = ""
    deploy: Annotated[int, Meta(ge=1, le=2**53)] | None = None


class StackRunAnswer(Struct, frozen=True, kw_only=True):
    """The pipeline run that deploys a stack. Both the pipeline's name and its namespace are `name`.

    Attributes:
        commit_hash: the commit being deployed; null if the run has not resolved the newest commit yet.
        warnings: anything that a rollback does not restore.
    """

    name: str
    run_id: str
    commit_hash: str | None
    message: str
    warnings: list[str] = []


async def follow_repository(call: Call) -> Response:
    """Deploy a stack from a git repository, now and on each push.

    The deploys run with your permissions. This replaces any earlier repository settings.
    """
    body = await call.decode_body(StackSourceBody, answer=PipelineDetail)
    name = parse_stack_name(call.path["stack_name"])
    call.identity.authorise_in_namespace(_DEPLOY_PERMISSION, name)
    _require_git_feature_level(call.state)
    raise_for_problems(body.problems())
    path, spec = f"/cicd/pipelines/{name}", {**msgspec.to_builtins(body), "name": name, "namespace": name}
    spec["stack_config"] = msgspec.to_builtins(body.stack_config)
    if "branch" not in msgspec.json.decode(await call.read_raw_body(), type=dict[str, msgspec.Raw]):
        # An outage of the git server must not move a stack to another branch.
        old = find_stack_pipeline(call.state, name)
        kept = old.spec if old is not None and old.spec.repository_url == body.repository_url else body
        spec["branch"] = await choose_main_or_default_branch(call, name, body) or kept.branch
    if find_stack_pipeline(call.state, name) is not None:
        save = Operation("PUT", f"{path}?namespace={name}", spec)
    elif find_row_key(make_namespace_lookup(call.state, "pipelines"), name, name) is None:
        call.require_named_row_unchanged("pipelines", name, name)
        save = Operation("POST", "/cicd/pipelines", spec)
    else:
        raise Conflict(f"namespace {name!r} has a pipeline {name!r} of an app, and the stack needs that name")
    trigger = Operation("POST", f"{path}/trigger?namespace={name}")
    _, started = await run_atomically(call, [save, trigger], titles=[f"stack {name}"] * 2)
    message = "Stack follows the repository"
    return Response(StackRunAnswer(name=name, run_id=started.data.run_id, commit_hash=None, message=message))


async def detach_stack(call: Call) -> Response:
    """Disconnect a stack from its git repository.

    The apps keep running. The stack's pipeline is deleted together with its runs.
    """
    name = _require_stack_pipeline(call).namespace
    operations = plan_git_disconnect(call.state, name)
    await run_atomically(call, list(operations.values()), titles=list(operations))
    return Response(Message(name=name, message="Stack detached successfully"))


async def roll_back_stack(call: Call) -> Response:
    """Roll back a git stack to an earlier commit.

    The commit is redeployed with the current variables, and stays deployed until the next push.
    """
    body = await call.decode_body(StackRollbackBody) if await call.has_body() else StackRollbackBody()
    pipeline = _require_stack_pipeline(call)
    call.identity.authorise_in_namespace(_DEPLOY_PERMISSION, pipeline.namespace)
    advice = "" if body.commit else _format_settings_undo_hint(call.state, pipeline.namespace)
    commit = _choose_rollback_commit(call.state, pipeline, body.commit, advice)
    warnings = await _warn_about_unrestored_variables(call, pipeline, commit, body.deploy, has_advice=bool(advice))
    warnings += [f"this rollback changes only the code; {advice}"] * bool(advice)
    outcome = await call.propose(RollBackPipeline(pipeline.name, commit))
    if not isinstance(outcome, RunStarted):
        raise InternalError(f"unexpected outcome of a rollback: {type(outcome).__name__}")
    # A retried request gets the first request's run, whose commit may differ from the one chosen now.
    run = call.state.pipeline_runs.get(outcome.run_id)
    commit = commit if run is None or run.commit is None else run.commit
    message = f"Stack is rolling back to commit {commit.hash[:10]}"
    return Response(
        StackRunAnswer(
            name=pipeline.namespace, run_id=outcome.run_id, commit_hash=commit.hash, message=message, warnings=warnings
        )
    )


def _format_settings_undo_hint(state: State, stack: str) -> str:
    """Return a hint on how to undo the stack's last change if it was a settings change, or else ""."""
    rows = [row for row in list_deploys(state, stack) if row.status is not StackDeployStatus.ROLLED_BACK]
    last = next((row for row in reversed(rows) if not _is_kept_by_rollback(row)), None)
    if last is None or not last.source.settings:
        return ""
    good = [row for row in rows if row.number < last.number and row.status is StackDeployStatus.SUCCEEDED]
    if not good or good[-1].source.commit != last.source.commit:
        return ""
    # With --to, because a rollback of the code becomes the last change.
    command = f"hivemind rollback {stack} --stack --to {good[-1].number}"
    return f"deploy {last.number} changed the settings, and `{command}` undoes just that change"


def _is_kept_by_rollback(row: StackDeploy) -> bool:
    """Return whether a deploy changed only domains and added services, which a rollback keeps."""
    kinds = {name.partition(" ")[0] for name in row.source.settings}
    return bool(kinds) and kinds <= {"domain", "database", "service"}


async def _warn_about_unrestored_variables(
    call: Call, pipeline: Pipeline, commit: Commit, number: int | None, *, has_advice: bool
) -> list[str]:
    """Warn about the variables that the rollback does not restore, and the secrets that it does.

    Also warn if the commit is already deployed.
    """
    stack, running, warnings = pipeline.namespace, pipeline.running_commit, []
    rows = [
        row
        for row in list_deploys(call.state, stack)
        if row.source.commit == commit.hash and number in (None, row.number)
        if number is not None or row.status is StackDeployStatus.SUCCEEDED
    ]
    if running is not None and running.commit.hash == commit.hash:
        warnings.append(f"commit {commit.hash[:10]} is already deployed, so this rollback does not change the code")
    if rows and call.identity.get_allowed_namespaces(VIEW_ENV).holds(stack):
        row = rows[-1]
        names = await list_variables_changed_since_deploy(call, stack, row.objects)
        rotated = map_rotated_secrets(call.state, pipeline, row.creation)
        names += (name or f"those in secret {secret}" for name, secret in rotated.items())
        if names:
            text = f"these variables differ from deploy {row.number}, and keep their current values: {', '.join(names)}"
            remedy = f"; `hivemind rollback {stack} --stack --to {row.number}` restores them"
            warnings.append(text if has_advice else text + remedy)
        warnings += warn_of_secrets_in_commit(call, row)
    return warnings


def _choose_rollback_commit(state: State, pipeline: Pipeline, wanted: str, advice: str) -> Commit:
    """Return the commit to roll back to. Raises InvalidRequest and Conflict.

    Only previously deployed commits are eligible. The run has the pipeline owner's permissions, and the repository also
    contains commits that nobody has approved, such as those of pull requests.
    """
    runs = [run for run in reversed(runs_of(state, pipeline.name)) if run.commit is not None]
    good = [run.commit for run in runs if run.has_deployed and run.commit is not None]
    if pipeline.deployed is not None:
        # Its run may have been pruned from the history.
        good.insert(0, pipeline.deployed.commit)
    if not wanted:
        tried = next(
            (run.commit.hash for run in runs if run.commit and run.status is not PipelineRunStatus.PENDING), ""
        )
        earlier = next((commit for commit in good if commit.hash != tried), None)
        if earlier is None:
            reason = f"stack {pipeline.namespace!r} has no earlier commit that was deployed"
            raise Conflict(f"{reason}; {advice}" if advice else reason)
        return earlier
    found = {commit.hash: commit for commit in good if len(wanted) >= 4 and commit.hash.startswith(wanted.lower())}
    if len(found) != 1:
        known = ", ".join(list(dict.fromkeys(commit.hash[:10] for commit in good))[:5]) or "there is none yet"
        raise InvalidRequest(f"commit: expected the hash of one commit that was deployed ({known}), got {wanted!r}")
    return next(iter(found.values()))


def _require_git_feature_level(state: State) -> None:
    require_feature_level(state.feature_level, GIT_STACKS)


def _require_stack_pipeline(call: Call) -> Pipeline:
    """Return the pipeline of the stack that the path names.

    Raises NotFound if it is missing or hidden from the user.
    """
    name = call.path["stack_name"]
    pipeline = find_stack_pipeline(call.state, name)
    if pipeline is None or not call.identity.get_allowed_namespaces(get_read_permission("apps")).holds(name):
        raise NotFound(f"there is no stack {name!r} that follows a repository")
    return pipeline


ROUTES = (
    Route(
        method="PUT",
        path="/stacks/{stack_name}/source",
        access=Access.SELF,
        handler=follow_repository,
        body=StackSourceBody,
        answer=StackRunAnswer,
        batchable=False,
        replicated=False,
    ),
    Route(
        method="DELETE",
        path="/stacks/{stack_name}/source",
        access=Access.SELF,
        handler=detach_stack,
        answer=Message,
        batchable=False,
        replicated=False,
    ),
    Route(
        method="POST",
        path="/stacks/{stack_name}/rollback",
        access=Access.SELF,
        handler=roll_back_stack,
        body=StackRollbackBody,
        answer=StackRunAnswer,
        batchable=False,
        replicated=False,
    ),
)
