"""Builds the identities under which the leader executes the later steps of a stack deploy, or rolls it back."""

from msgspec.structs import replace

from api.auth.identity import Identity, PipelineRunScope, StoredInputRestriction
from api.http.errors import PermissionDenied
from consensus.authorization import grants
from consensus.authorization.namespace_scope import EVERYWHERE, NamespaceScope
from consensus.model.access import ANY
from consensus.model.stack_deploy import StackDeploy
from consensus.model.user import Role
from consensus.queries.security import owner_authorization
from consensus.store.state import State


def build_author_identity(state: State, row: StackDeploy, now_s: float) -> Identity:
    """Return the author's identity with their current permissions, capped at those of the original request.

    Raises PermissionDenied if the author's account or API key is no longer valid.
    """
    person, rights = row.author.person, row.author.rights
    if owner_authorization.explain_inactive_user(state, person, now_s):
        raise PermissionDenied(
            f"the account or the API key with which {row.author.username} deployed is no longer valid"
        )
    user, keys = state.users[person.user_id], owner_authorization.list_api_key_chain(state, person)
    reach = EVERYWHERE if rights == "cluster" else NamespaceScope(frozenset({row.stack}))
    pipeline = state.pipelines.get(row.source.pipeline)
    has_power = rights == "nodes" and (
        pipeline is None or owner_authorization.may_use_node_privileges(state, pipeline, now_s)
    )
    return Identity(
        user_id=user.id,
        username=user.username,
        role=keys[0].role if keys else user.role,
        grants=owner_authorization.list_grants(state, person),
        credentials_version=user.credentials_version,
        keys=keys,
        login=f"deploy:{row.number}",
        run=_find_pipeline_run_scope(row, has_power=has_power),
        input_limits=()
        if rights == "nodes"
        else (StoredInputRestriction(reach, row.author.username, "hivemind stack deploy"),),
    )


def build_rollback_identity(state: State, row: StackDeploy) -> Identity:
    """Return an identity for rollbacks, with the deploy's original permissions regardless of its author's status.

    A rollback only restores what ran before. If it depended on the author, an expired API key would leave a stack
    broken.
    """
    rights = row.author.rights
    role = Role.ADMIN if rights == "nodes" else Role.OPERATOR
    grant = grants.compute_roles_grant(state, [role])
    if rights == "namespaces":
        # Network policies have no namespace. The checkpoint contains only those that a deploy was allowed to change.
        policies = grants.ResolvedPermission(ANY, "network-policies", EVERYWHERE)
        grant = replace(grants.make_namespace_grant(role, [row.stack]), permissions=(policies,))
    return Identity(
        user_id=row.author.person.user_id,
        username=row.author.username,
        role=role,
        grants=(grant,),
        credentials_version=0,
        login=f"deploy:{row.number}",
        run=_find_pipeline_run_scope(row, has_power=rights == "nodes"),
    )


def _find_pipeline_run_scope(row: StackDeploy, *, has_power: bool) -> PipelineRunScope | None:
    """Return the scope of the pipeline run that submitted the deploy, if any.

    The scope has no run ID, because the deploy outlasts the run.
    """
    if not row.source.run_id:
        return None
    return PipelineRunScope(id="", attempt=0, pipeline=row.source.pipeline, namespace=row.stack, node_power=has_power)
