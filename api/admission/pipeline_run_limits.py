"""Restricts the API calls of a pipeline run that deploys a stack, and the users who may influence it.

These checks are in addition to the namespace limits of `Identity.get_allowed_namespaces`.
"""

from api.admission.host_access.privileged_containers import PERMISSION, RequestAuthor
from api.auth.identity import Identity
from api.auth.pipeline_run_identity import format_take_ownership_hint
from api.http.errors import PermissionDenied
from consensus import commands
from consensus.apply.pipeline_run import runs_of
from consensus.model.namespace import strip_namespace
from consensus.model.ownership import Person
from consensus.queries.deploys.git_stacks import find_stack_pipeline
from consensus.queries.security import owner_authorization
from consensus.store.state import State

_ALLOWED_REQUESTS = frozenset(
    {
        "PUT /stacks/{stack_name}",
        "POST /stacks/{stack_name}/mounts",
        "POST /stacks/{stack_name}/revert",
        "GET /stacks/{stack_name}/variables",
        "GET /stacks/{stack_name}/deploys",
        "GET /stacks/{stack_name}/deploys/{number}",
        "POST /manifests",
        "POST /helm/releases",
        "PUT /helm/releases/{release_name}",
        "GET /helm/releases",
        "GET /helm/releases/{release_name}",
        "GET /images/held",
        "POST /images/build",
        "GET /volumes",
        "POST /volumes/create",
        "PUT /volumes/{volume_name}/restore",
        "PUT /volumes/{volume_name}/sync",
        "POST /restart",
        "GET /apps",
        "GET /apps/{app_name}",
        "GET /jobs/{name}",
        "GET /jobs/{name}/runs/{run_id}",
        "GET /deployments/{id}",
        "GET /deployments/{id}/status",
        "POST /deployments/{id}/rollback",
        "GET /containers/{container_id}/logs",
        "GET /health/container/{container_id}",
        "GET /stream/events",
    }
)
"""The requests that a deploy needs. Other requests could have effects that outlast the run, such as creating an API
key.
"""


def authorise_pipeline_run_request(identity: Identity, operation: str) -> None:
    """Raise PermissionDenied if a pipeline run sends a request that is not part of a deploy."""
    if identity.run is not None and operation not in _ALLOWED_REQUESTS:
        raise PermissionDenied(f"{operation} is not part of a stack's deploy")


def authorise_run_network_policy(state: State, identity: Identity, command: commands.AnyCommand) -> None:
    """Raise PermissionDenied if a run touches a network policy of another namespace, or of the whole cluster.

    The permissions of network policies have no namespaces, so `Identity.get_allowed_namespaces` cannot limit them.
    """
    if identity.run is None:
        return
    match command:
        case commands.CreateNetworkPolicy() | commands.UpdateNetworkPolicy():
            touched = [command.row, state.network_policies.get(command.row.name)]
        case commands.DeleteNetworkPolicy():
            touched = [state.network_policies.get(command.name)]
        case _:
            return
    for policy in touched:
        if policy is not None and policy.namespace != identity.run.namespace:
            raise PermissionDenied(f"network policy {policy.name!r} is not in namespace {identity.run.namespace!r}")


def admit_commit(state: State, author: RequestAuthor, command: commands.AnyCommand) -> None:
    """Raise PermissionDenied if `command` would redeploy an old commit with another user's permissions.

    A pipeline deploys with its owner's permissions. A commit from before the last change of the stack's settings may
    come from a branch that an earlier owner chose.
    """
    match command:
        case commands.RollBackPipeline():
            pipeline, commit = state.pipelines.get(command.name), command.commit
        case commands.RerunPipeline() if (run := state.pipeline_runs.get(command.run_id)) and run.commit:
            pipeline, commit = state.pipelines[run.pipeline], run.commit
        case _:
            return
    if pipeline is None or pipeline.spec.stack_config is None or author.may_grant_node_access:
        return
    owner = owner_authorization.find_owner(state, "pipeline", pipeline.name)
    client = Person(user_id=author.identity.user_id, key_id=author.identity.key_id or "")
    is_owner = owner in (None, client) and not owner_authorization.is_privileged_pipeline(state, pipeline)
    if is_owner or not author.reach.holds(pipeline.namespace):
        return
    chosen = [(each.commit, each.creation) for each in runs_of(state, pipeline.name)]
    if pipeline.deployed is not None:
        chosen.append((pipeline.deployed.commit, pipeline.deployed.moment))
    if not any(each == commit and not pipeline.last_update.is_after(moment) for each, moment in chosen):
        raise PermissionDenied(
            "this commit is from before the last change of the settings or the webhook of stack"
            f" {pipeline.namespace!r}, so only its owner or an admin can deploy it again;"
            f" {format_take_ownership_hint(state, pipeline)}"
        )


def authorise_stack_variables(state: State, author: RequestAuthor, command: commands.AnyCommand, now_s: float) -> None:
    """Raise PermissionDenied if `command` sets variables of a stack that has more node access than the author.

    A variable can select a host path to mount, or the image of a privileged service.
    """
    match command:
        case commands.CreateSecret():
            secret = command.row
        case commands.UpdateSecret() if command.value is not None and command.name in state.secrets:
            secret = state.secrets[command.name]
        case _:
            return
    pipeline = find_stack_pipeline(state, secret.namespace)
    # Skip other namespaces: the cluster rejects commands for them, and an error here would reveal their contents.
    if pipeline is None or author.may_grant_node_access or not author.reach.holds(secret.namespace):
        return
    config = pipeline.spec.stack_config
    if config is None or strip_namespace(secret.name) not in config.secrets.values():
        return
    if owner_authorization.may_use_node_privileges(state, pipeline, now_s):
        raise PermissionDenied(
            f"secret {strip_namespace(secret.name)!r} has variables of stack {pipeline.namespace!r},"
            " which has node access,"
            f" so this needs permission {PERMISSION}"
        )
