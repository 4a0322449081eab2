"""The rights of a run that deploys a stack: those that the stack's owner has now, in the stack's namespace."""

from __future__ import annotations

from msgspec.structs import replace

from api.auth.identity import Identity, RunScope
from api.auth.run_tokens import RunClaims
from api.http.errors import AuthenticationFailed
from consensus.model.namespace import short
from consensus.model.pipeline import Pipeline
from consensus.model.user import Role, trace_lineage
from consensus.queries.provider_users import explain_lapse
from consensus.rights import grants
from consensus.store.state import State

TAKE_OVER = "whoever saves the stack's settings again becomes its owner"


def identify_run(state: State, claims: RunClaims, now_s: float) -> Identity:
    """Return the identity of an attempt. Raises AuthenticationFailed if it has ended, or its owner's credentials."""
    run = state.pipeline_runs.get(claims.run_id)
    if run is None or not state.is_attempt_running(claims.run_id, claims.attempt):
        raise AuthenticationFailed("the run has ended, or was given to another node")
    pipeline = state.pipelines[run.pipeline]
    owner = find_owner_identity(state, pipeline, now_s)
    # The attempt executes the earlier spec, whose author must not get the rights of the new owner.
    if pipeline.owner != claims.owner:
        raise AuthenticationFailed("the stack got another owner during this run")
    scope = RunScope(id=run.id, attempt=run.attempt, pipeline=pipeline.name, namespace=pipeline.namespace)
    return replace(owner, run=scope, login=f"run:{short(pipeline.name)}", session_id=run.id)


def find_owner_identity(state: State, pipeline: Pipeline, now_s: float) -> Identity:
    """Return the owner of a stack's pipeline with their present rights. Raises AuthenticationFailed."""
    owner = pipeline.owner
    user = None if owner is None else state.users.get(owner.user_id)
    if owner is None or user is None:
        raise AuthenticationFailed(f"the stack's owner was deleted; {TAKE_OVER}")
    if lapse := explain_lapse(state, user.id, now_s):
        raise AuthenticationFailed(f"{lapse}; {TAKE_OVER}")
    key = state.api_keys.get(owner.key_id)
    keys = () if key is None else tuple(trace_lineage(state.api_keys, key))
    if owner.key_id and (not keys or keys[-1].parent_id):
        raise AuthenticationFailed(f"the API key with which {user.username} saved the stack was revoked; {TAKE_OVER}")
    if key is not None and key.expires_at_s is not None and key.expires_at_s <= now_s:
        raise AuthenticationFailed(f"the API key with which {user.username} saved the stack has expired; {TAKE_OVER}")
    # Nobody has reviewed the files of a pull request, so they get no power over nodes even from an admin.
    of_preview = () if pipeline.preview_of is None else (grants.of_namespaces(Role.OPERATOR, [pipeline.namespace]),)
    return Identity(
        user_id=user.id,
        username=user.username,
        role=user.role if key is None else key.role,
        grants=(grants.of_user(state, user), *(grants.of_key(state, each) for each in keys), *of_preview),
        credentials_version=user.credentials_version,
        keys=keys,
    )
