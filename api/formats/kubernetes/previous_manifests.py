"""Preserves the app fields that previously applied Services, Ingresses, autoscalers and budgets set. Pure.

Kubernetes keeps each of these objects until it is deleted. In Hivemind they become fields of the apps, and those fields
must survive when only some of the objects are applied again.
"""

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from typing import Any

import msgspec
from msgspec.structs import replace

from api.deploy_engine.model.desired_state import OWNER
from api.formats.kubernetes.objects import AutoscalerSpec, DisruptionBudgetSpec, IngressSettings
from api.views.stack import LABEL
from consensus.apply.name_resolution import to_user_facing_spec
from consensus.apply.stack_change_blockers import find_target_spec
from consensus.model.app_spec import AppSpec, Port
from consensus.model.namespace import qualify_name, strip_namespace
from consensus.store.state import State
lazy from api.formats.kubernetes.ingress import translate_ingress

Fields = dict[str, Any]
"""The fields of an app, or of one of its ports."""
_SERVICE_PORT_FIELDS = ("service", "service_port", "host_port", "host_address", "mode")
_OWNERS = (LABEL, OWNER)


def list_affected_existing_apps(
    state: State, namespace: str, documents: Iterable[Mapping[str, Any]]
) -> dict[str, AppSpec]:
    """Return the existing apps in `namespace` that `documents` may affect, keyed by name.

    Apps of stacks and Helm releases are omitted, since those are always deployed from their complete files.
    """
    keys = {key for document in documents for key in _list_affected_app_keys(state, namespace, document)}
    return {
        strip_namespace(key): to_user_facing_spec(state, find_target_spec(state, app))
        for key in sorted(keys)
        if (app := state.apps.get(key)) is not None
        and app.spec.namespace == namespace
        and not any(label in app.spec.labels for label in _OWNERS)
    }


def _list_affected_app_keys(state: State, namespace: str, document: Mapping[str, Any]) -> Iterator[str]:
    """Yield a superset of the keys of the apps that an object names, selects or has previously changed.

    The object has not been validated yet.
    """
    kind, spec = document.get("kind"), _get_nested_field(document, "spec")
    texts = [_get_nested_field(document, "metadata", "name"), _get_nested_field(spec, "scaleTargetRef", "name")]
    if kind == "Ingress":
        # The leaves include the Ingress's domains and service names.
        texts += _list_leaf_values(spec)
    for name in {text.lower() for text in texts if isinstance(text, str)}:
        for key in (name, qualify_name(namespace, name)):
            yield from (key, *state.apps_by_service.get(key, ()))
        yield from state.apps_by_domain.get(name, ())
    selector = _get_nested_field(spec, "selector")
    if kind == "PodDisruptionBudget" or (kind == "Service" and selector):
        labels = selector if kind == "Service" else _get_nested_field(selector, "matchLabels")
        pairs = labels.items() if isinstance(labels, dict) else ()
        yield from state.find_workloads_by_labels(namespace, (pair for pair in pairs if isinstance(pair[1], str)))
    if kind in ("Service", "Ingress"):
        # The indexes reflect the apps' current specs, not the targets of rollouts in progress.
        yield from state.changing_apps


def _get_nested_field(value: object, *path: str) -> Any:
    for name in path:
        value = value.get(name) if isinstance(value, dict) else None
    return value


def _list_leaf_values(tree: object) -> Iterator[object]:
    unread = [tree]
    while unread:
        match unread.pop():
            case dict() as fields:
                unread += fields.values()
            case list() as items:
                unread += items
            case leaf:
                yield leaf


def convert_app_to_fields(app: AppSpec) -> Fields:
    """Return `app` as a dict of fields, in the form that manifest translation produces."""
    fields: Fields = msgspec.to_builtins(app)
    ports = [{"protocol": "tcp", **port} for port in fields.get("ports", ())]
    return {**fields, "ports": ports, "virtual_services": fields.get("virtual_services", [])}


def keep_earlier_service_ports(fields: Fields, earlier: AppSpec, services: Collection[str]) -> None:
    """Copy into `fields` the ports that Services added to the `earlier` version of the app.

    Ports of `services`, which are being applied again, are left out.
    """
    ports: list[Fields] = fields["ports"]
    kept = [msgspec.to_builtins(each) for each in earlier.virtual_services if each.name not in services]
    fields["virtual_services"] = [*fields.get("virtual_services", ()), *kept]
    for port in earlier.ports:
        if port.service is None or port.service in services:
            continue
        same = [each for each in ports if each["protocol"] == port.protocol and _is_same_port(each, port)]
        number = same[0]["container_port"] if same else port.container_port
        settings = {name: value for name, value in msgspec.to_builtins(port).items() if name in _SERVICE_PORT_FIELDS}
        if port.effective_service_port != number:
            settings["service_port"] = port.effective_service_port
        free = next((each for each in same if "service" not in each), None)
        if free is None:
            ports.append({"container_port": number, "protocol": port.protocol, **settings})
        else:
            merge_service_port_settings(free, settings)


def merge_service_port_settings(port: Fields, settings: Fields) -> None:
    """Apply a Service's `settings` to a pod's port. A Service that publishes the port also determines its mode."""
    if "host_port" in settings:
        port.pop("mode", None)
    port.update(settings)


def _is_same_port(port: Fields, earlier: Port) -> bool:
    """Return whether two ports are the same, comparing names if both have one, as Services do."""
    if earlier.name is not None and "name" in port:
        return bool(port["name"] == earlier.name)
    return bool(port["container_port"] == earlier.container_port)


def keep_routes_and_scaling(fields: Fields, earlier: AppSpec) -> None:
    """Copy the `earlier` app's routes, autoscaling and disruption budget into `fields`, unless they are set."""
    numbers: dict[int | str | None, int] = {
        old.container_port: port["container_port"]
        for old in earlier.ports
        for port in fields["ports"]
        if port["protocol"] == old.protocol == "tcp" and _is_same_port(port, old)
    }
    routes = [replace(route, port=numbers.get(route.port, route.port)) for route in earlier.routes]
    for name, value in (("routes", routes), ("autoscale", earlier.autoscale), ("min_available", earlier.min_available)):
        if name not in fields and value:
            fields[name] = msgspec.to_builtins(value)


def drop_service_settings(fields: Fields, services: Collection[str]) -> Fields:
    """Return a copy of `fields`, from `convert_app_to_fields`, without the settings that the `services` added."""
    kept = [each for each in fields["virtual_services"] if each["name"] not in services]
    return {**fields, "ports": _drop_service_ports(fields["ports"], services), "virtual_services": kept}


def _drop_service_ports(ports: Sequence[Fields], services: Collection[str]) -> list[Fields]:
    """Return copies of `ports` without the settings that the `services` added."""
    result: list[Fields] = []
    for i, port in enumerate(ports):
        if port.get("service") in services:
            port = {name: value for name, value in port.items() if name not in _SERVICE_PORT_FIELDS}
            others = {(each["container_port"], each["protocol"]) for each in (*result, *ports[i + 1 :])}
            if "name" not in port and (port["container_port"], port["protocol"]) in others:
                continue
        result.append(dict(port))
    return result


def drop_settings_from_manifests(app: AppSpec, documents: Sequence[Mapping[str, Any]]) -> AppSpec:
    """Return `app` without the settings that the Services, Ingresses, autoscalers and budgets in `documents` added.

    Raises msgspec.ValidationError if one of them is malformed.
    """

    def specs(kind: str) -> Iterator[tuple[str, Any]]:
        found = (each for each in documents if each.get("kind") == kind)
        return ((each["metadata"]["name"], each.get("spec") or {}) for each in found)

    services = {name.lower() for name, _ in specs("Service")}
    app = replace(
        app,
        ports=msgspec.convert(_drop_service_ports(convert_app_to_fields(app)["ports"], services), list[Port]),
        virtual_services=[each for each in app.virtual_services if each.name not in services],
    )
    places = {
        (fields["domain"], fields["path"], fields.get("exact", False))
        for name, spec in specs("Ingress")
        for _, fields in translate_ingress(name, msgspec.convert(spec, IngressSettings), {}, lambda *_: ("", 1), [])
    }
    app = replace(app, routes=[each for each in app.routes if (each.domain, each.path, each.exact) not in places])
    scaled = {
        msgspec.convert(spec, AutoscalerSpec).scale_target_ref.name.lower()
        for _, spec in specs("HorizontalPodAutoscaler")
    }
    if app.name in scaled:
        app = replace(app, autoscale=None)
    selectors = (
        msgspec.convert(spec, DisruptionBudgetSpec).selector.match_labels for _, spec in specs("PodDisruptionBudget")
    )
    if any(selector.items() <= app.labels.items() for selector in selectors):
        app = replace(app, min_available=None)
    return app
