"""Selects one container of a replica: the main container, an init container or a sidecar."""

from api.http.errors import InvalidRequest
from api.http.parameter import Parameter
from consensus.model.namespace import strip_namespace
from consensus.model.workload import WorkloadSpec

CONTAINER = Parameter("container", description="the name of an init container or a sidecar; by default the main one")


def resolve_container_name(spec: WorkloadSpec, name: str | None) -> str:
    """Resolve `name` to an init container or sidecar, or to "" for the main container. Raises InvalidRequest.

    The main container has the name of its app or job.
    """
    main = strip_namespace(spec.name)
    if name is None or name == main:
        return ""
    others = [side.name for side in spec.side_containers]
    if name not in others:
        expected = ", ".join([main, *others])
        raise InvalidRequest(f"parameter 'container': expected one of {expected}, got {name!r}")
    return name
