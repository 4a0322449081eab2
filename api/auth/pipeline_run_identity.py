"""Determines the permissions of a pipeline run that deploys a stack.

A run has the current permissions of the stack's owner, limited to the stack's namespace.
"""

from msgspec.structs import replace

from api.auth.identity import Identity, PipelineRunScope
from api.auth.pipeline_run_tokens import RunClaims
from api.http.errors import AuthenticationFailed
from consensus.authorization import grants
from consensus.authorization.access import VIEW_ENV
from consensus.log.feature_levels import OWNERS
from consensus.model.namespace import format_for_command, strip_namespace
from consensus.model.pipeline import Pipeline
from consensus.model.user import Role
from consensus.queries.security import owner_authorization
from consensus.store.state import State


def format_take_ownership_hint(state: State, pipeline: Pipeline) -> str:
    if state.feature_level < OWNERS:
        return "whoever saves the stack's settings again becomes its owner"
    return f"`hivemind owner set pipeline {format_for_command(pipeline.name, pipeline.namespace)}` makes you its owner"


def build_run_identity(state: State, claims: RunClaims, now_s: float) -> Identity:
    """Return the identity for a run attempt.

    Raises AuthenticationFailed if the attempt has ended or its owner's credentials are no longer valid.
    """
    run = state.pipeline_runs.get(claims.run_id)
    if run is None or not state.is_pipeline_attempt_running(claims.run_id, claims.attempt):
        raise AuthenticationFailed("the run has ended, or was assigned to another node")
    pipeline = state.pipelines[run.pipeline]
    owner = find_owner_identity(state, pipeline, now_s)
    # The attempt executes the earlier spec, whose author must not gain the new owner's permissions.
    if owner_authorization.find_owner(state, "pipeline", pipeline.name) != claims.owner:
        raise AuthenticationFailed("the stack's owner changed during this run")
    scope = PipelineRunScope(
        id=run.id,
        attempt=run.attempt,
        pipeline=pipeline.name,
        namespace=pipeline.namespace,
        node_power=owner_authorization.may_use_node_privileges(state, pipeline, now_s),
        may_be_granted=pipeline.preview_of is None and state.feature_level >= OWNERS,
    )
    return replace(owner, run=scope, login=f"run:{strip_namespace(pipeline.name)}", session_id=run.id)


def find_owner_identity(state: State, pipeline: Pipeline, now_s: float) -> Identity:
    """Return the identity of a stack pipeline's owner, with their current permissions. Raises AuthenticationFailed."""
    owner = owner_authorization.find_owner(state, "pipeline", pipeline.name)
    absence = (
        "the stack's owner was deleted"
        if owner is None
        else owner_authorization.explain_inactive_user(state, owner, now_s)
    )
    if owner is None or absence:
        raise AuthenticationFailed(f"{absence}; {format_take_ownership_hint(state, pipeline)}")
    user, keys, given = (
        state.users[owner.user_id],
        owner_authorization.list_api_key_chain(state, owner),
        owner_authorization.list_grants(state, owner),
    )
    # Restrict the run to the namespace. Namespace members write a preview's settings, and may have edited the settings
    # of a stack that another user owns.
    is_borrowed = pipeline.author_rights == "namespaces" and all(
        each.find_allowed_namespaces(VIEW_ENV).everywhere for each in given
    )
    if pipeline.preview_of is not None or is_borrowed:
        given = (*given, grants.make_namespace_grant(Role.OPERATOR, [pipeline.namespace]))
    return Identity(
        user_id=user.id,
        username=user.username,
        role=keys[0].role if keys else user.role,
        grants=given,
        credentials_version=user.credentials_version,
        keys=keys,
    )
