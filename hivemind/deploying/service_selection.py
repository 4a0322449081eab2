"""Select the services of a compose project to deploy, and override their replica counts. Does no I/O."""

from collections.abc import Collection, Iterator, Mapping, Sequence
from typing import Any

from msgspec.structs import replace

from api.formats.compose.partial_deploys import list_writable_mount_paths, summarise_skipped_services
from hivemind.deploying.errors import InvalidInput
lazy from api.formats.compose.loader.loading import Project


def select_services(project: Project, names: Sequence[str], *, with_needed: bool) -> Project:
    """Return the project reduced to the services `names`, plus their dependencies if `with_needed` is set.

    Raises InvalidInput.
    """
    services = project.document["services"]
    _require_services_exist(services, names)
    kept = set(list_services_with_dependencies(services, names)) if with_needed else set(names)
    others = {name: service for name, service in services.items() if name not in kept}
    paths = {name: list_writable_mount_paths(service) for name, service in others.items()}
    project = replace(project, inactive={**project.inactive, **paths})
    if outlines := summarise_skipped_services(others):
        project = replace(project, document={**project.document, "x-hivemind-unselected": outlines})
    return _replace_services(project, {name: service for name, service in services.items() if name in kept})


def override_replica_counts(project: Project, numbers: Sequence[str]) -> Project:
    """Return the project with the replica counts in `numbers`, such as ``web=3``. Raises InvalidInput."""
    services = dict(project.document["services"])
    for text in numbers:
        name, _, number = text.partition("=")
        if not number.isdecimal():
            raise InvalidInput(f"--scale: expected SERVICE=NUMBER, got {text!r}")
        _require_services_exist(services, [name])
        deploy = {**(services[name].get("deploy") or {}), "replicas": int(number)}
        services[name] = {**services[name], "deploy": deploy}
    return _replace_services(project, services)


def list_services_with_dependencies(services: Mapping[str, Any], names: Sequence[str]) -> Iterator[str]:
    """Yield the services `names` and their transitive dependencies."""
    left, seen = list(names), set[str]()
    while left:
        if (name := left.pop()) in seen or name not in services:
            continue
        seen.add(name)
        yield name
        mode = services[name].get("network_mode") or ""
        left += [*(services[name].get("depends_on") or ()), mode.removeprefix("service:")]


def _require_services_exist(services: Collection[str], names: Sequence[str]) -> None:
    for name in names:
        if name not in services:
            raise InvalidInput(f"the files have no service {name!r}; there are: {', '.join(services)}")


def _replace_services(project: Project, services: Mapping[str, Any]) -> Project:
    return replace(project, document={**project.document, "services": services})
