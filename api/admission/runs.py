"""What a run that deploys a stack may ask of the API, besides the limits of `Identity.reach`."""

from __future__ import annotations

from api.auth.identity import Identity
from api.http.errors import PermissionDenied
from consensus import commands
from consensus.store.state import State

_REQUESTS = frozenset(
    {
        "PUT /stacks/{stack_name}",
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
        "GET /deployments/{id}",
        "GET /deployments/{id}/status",
        "POST /deployments/{id}/rollback",
        "GET /containers/{container_id}/logs",
        "GET /health/container/{container_id}",
        "GET /stream/events",
    }
)
"""The requests of a deploy. Others could outlast the run, such as one for a new API key."""


def authorise_request(identity: Identity, operation: str) -> None:
    """Raise PermissionDenied if a run sends a request that is no part of a deploy."""
    if identity.run is not None and operation not in _REQUESTS:
        raise PermissionDenied(f"{operation} is no part of a stack's deploy")


def admit_from_run(state: State, identity: Identity, command: commands.AnyCommand) -> None:
    """Raise PermissionDenied if a run touches a network policy of another namespace, or of the whole cluster.

    The permissions of network policies have no namespaces, so `Identity.reach` cannot limit them.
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
            raise PermissionDenied(f"network policy {policy.name!r} is not of namespace {identity.run.namespace!r}")
