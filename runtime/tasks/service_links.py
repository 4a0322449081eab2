"""Builds the environment variables through which Kubernetes tells containers about their namespace's Services.

See "Discovering services" in the Kubernetes documentation. The variables with `_PORT_` and a number mimic Docker's
links.
"""

import re
from collections.abc import Iterator

from consensus.model.app_spec import VirtualService
from consensus.queries.namespace_authorization import make_namespace_lookup
from consensus.store import secondary_indexes
from consensus.store.name_resolution import find_or_make_row_key
from consensus.store.state import State

_NOT_IN_NAMES = re.compile("[^A-Z0-9]")


def make_service_env_vars(state: State, namespace: str) -> dict[str, str]:
    """Return the variables for the `virtual_services` of the apps in `namespace`, including rollouts in progress.

    A service that a rollout adds gets its IP address when the rollout completes. Until then, its name is used instead.
    """
    services: dict[str, VirtualService] = {}
    for app in map(state.apps.__getitem__, state.find(secondary_indexes.IN_NAMESPACE["apps"], namespace)):
        deployment = state.find_active_deployment(app)
        coming = () if deployment is None else deployment.new_revisions
        for spec in (app.spec, *(state.specs[app.name, revision] for revision in coming)):
            services |= {service.name: service for service in spec.virtual_services if not service.headless}
    variables: dict[str, str] = {}
    for name in sorted(services):
        row = state.services.get(find_or_make_row_key(make_namespace_lookup(state, "services"), namespace, name))
        variables.update(_list_variables(services[name], row.virtual_ip if row and row.virtual_ip else name))
    return variables


def _list_variables(service: VirtualService, host: str) -> Iterator[tuple[str, str]]:
    prefix = _to_env_var_name(service.name)
    yield f"{prefix}_SERVICE_HOST", host
    for first in service.ports[:1]:
        yield f"{prefix}_SERVICE_PORT", str(first.port)
        yield f"{prefix}_PORT", f"{first.protocol}://{host}:{first.port}"
    for port in service.ports:
        if port.name:
            yield f"{prefix}_SERVICE_PORT_{_to_env_var_name(port.name)}", str(port.port)
        link = f"{prefix}_PORT_{port.port}_{port.protocol.upper()}"
        yield link, f"{port.protocol}://{host}:{port.port}"
        yield f"{link}_PROTO", port.protocol
        yield f"{link}_PORT", str(port.port)
        yield f"{link}_ADDR", host


def _to_env_var_name(name: str) -> str:
    return _NOT_IN_NAMES.sub("_", name.upper())
