"""Applies commands for services, each of which has a virtual IP address.

A service is created either automatically for an app, or explicitly by a user.
"""

from collections.abc import Iterable

from msgspec.structs import replace

from consensus.apply.draft import Draft
from consensus.commands import CreateService, DeleteService, UpdateService
from consensus.log.feature_levels import NAMES_PER_NAMESPACE
from consensus.model.app import App
from consensus.model.event import EventType
from consensus.model.namespace import format_for_url
from consensus.model.overlay_network import Network
from consensus.model.published_port import PublishedPort
from consensus.model.service import Service, free_address
from consensus.outcomes import AnyOutcome, Done, Refusal, conflict, invalid, not_found
from consensus.store.tables import find_namespace


def create(draft: Draft, command: CreateService) -> AnyOutcome:
    if command.name in draft.state.services:
        return conflict(
            f"service {command.name!r} already exists; PUT /services/{format_for_url(command.name)} changes it"
        )
    service = Service(name=command.name, namespace=command.namespace, created_at_s=draft.time_s, own=True)
    return _validate_and_store(draft, replace(service, **command.get_changed_settings()))


def update(draft: Draft, command: UpdateService) -> AnyOutcome:
    service = draft.state.services.get(command.name)
    if service is None:
        return not_found("service", command.name)
    return _validate_and_store(draft, replace(service, **command.get_changed_settings()))


def delete(draft: Draft, command: DeleteService) -> AnyOutcome:
    service = draft.state.services.get(command.name)
    if service is None:
        return not_found("service", command.name)
    apps = sorted(draft.state.apps_by_service.get(service.name, ()))
    if apps:
        return conflict(f"service {service.name!r} is that of {', '.join(apps[:5])}: it goes with its last app")
    _delete_and_emit(draft, service)
    return Done()


def create_app_services(draft: Draft, app: App) -> None:
    """Create the services of `app` that do not exist."""
    for name in app.service_names:
        if name not in draft.state.services:
            _store_with_virtual_ip(draft, Service(name=name, namespace=app.spec.namespace, created_at_s=draft.time_s))
            _emit_service_updated(draft, name, app.name)


def delete_unused_services(draft: Draft, names: Iterable[str], app: str) -> None:
    """Delete former services of `app`, except those that another app uses or a user created."""
    for name in names:
        service = draft.state.services.get(name)
        if service is not None and not service.own and not draft.state.apps_by_service.get(name):
            _delete_and_emit(draft, service, app)


def _validate_and_store(draft: Draft, service: Service) -> AnyOutcome:
    if service.health_check is not None and service.health_check.disable:
        service = replace(service, health_check=None)
    refusal = _check_port_conflict(draft, service) or _check_external_endpoint_ports(service)
    if refusal is not None:
        return refusal
    _store_with_virtual_ip(draft, service)
    _emit_service_updated(draft, service.name)
    return Done()


def _store_with_virtual_ip(draft: Draft, service: Service) -> None:
    if not service.virtual_ip:
        taken = draft.state.service_by_address
        # If no address is free, the service still works through its published ports and its name.
        network = Network() if draft.state.cluster is None else draft.state.cluster.network
        virtual_ip = free_address(service.name, taken, network.service_range)
        service = replace(service, virtual_ip=virtual_ip or "")
    draft.put_service(service)


def _delete_and_emit(draft: Draft, service: Service, app: str | None = None) -> None:
    draft.delete_service(service)
    _emit_service_updated(draft, service.name, app)


def _emit_service_updated(draft: Draft, name: str, app: str | None = None) -> None:
    resources = [f"service/{name}", *([] if app is None else [f"app/{app}"])]
    draft.emit_event(EventType.SERVICE_UPDATED, resources, name=name, **({} if app is None else {"app": app}))


def _check_port_conflict(draft: Draft, service: Service) -> Refusal | None:
    """Return a refusal if an app or another service already publishes a host port of `service`."""
    for key in service.host_ports:
        port = PublishedPort(*key)
        app = draft.state.find_app_publishing_port(port)
        if app is not None:
            return refuse_taken_port(draft, port, "app", app, service.namespace)
        other = draft.state.service_by_host_port.get(key)
        if other is not None and other != service.name:
            return refuse_taken_port(draft, port, "service", other, service.namespace)
    return None


def _check_external_endpoint_ports(service: Service) -> Refusal | None:
    """Return a refusal if an external endpoint has no port and the service's target port is a name.

    Only apps define port names, so such an endpoint cannot resolve it.
    """
    name = next((port.target for port in service.ports if isinstance(port.target, str)), None)
    for i, endpoint in enumerate(service.endpoints if name else ()):
        if endpoint.port is None:
            return invalid(f"endpoints[{i}].port: required, since target_port {name!r} is the name of a port of apps")
    return None


def refuse_taken_port(draft: Draft, port: PublishedPort, noun: str, owner: str, namespace: str) -> Refusal:
    """Return the refusal for a host port that `owner`, an app or a service, already publishes.

    The message does not name an owner in another namespace that the user may not see.
    """
    state = draft.state
    there = find_namespace(state, f"{noun}s", owner)
    if state.feature_level < NAMES_PER_NAMESPACE or there in (None, namespace) or draft.may_reveal_namespace(there):
        return conflict(f"host_port {port} is published by {noun} {owner!r} already")
    return conflict(f"host_port {port} is published in another namespace already")
