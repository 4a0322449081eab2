"""Translates a compose project into a stack's apps, jobs, volumes, secrets and configs. Pure."""

from collections.abc import Mapping

import msgspec
from msgspec.structs import replace

from api.deploy_engine.model.desired_state import ComposeContent, DeployNote, DesiredObjects, convert_or_note
from api.formats.compose.aliases import map_service_dns_aliases
from api.formats.compose.extensions.databases import apply_database_settings, suggest_managed_databases
from api.formats.compose.extensions.durable_responses import add_durable_responses
from api.formats.compose.extensions.image_updates import add_image_updates
from api.formats.compose.extensions.progress_deadline import add_progress_deadlines
from api.formats.compose.extensions.routes import AppsWithRoutes, add_routes_to_apps
from api.formats.compose.extensions.schedules import (
    drop_long_running_settings,
    make_scheduled_jobs,
    read_job_settings_by_service,
)
from api.formats.compose.extensions.volume_settings import read_volume_policies
from api.formats.compose.loader.volumes_from import expand_volumes_from
from api.formats.compose.model import ComposeProject, ComposeService, ComposeVolume
from api.formats.compose.networks import NetworkResolver, warn_about_network_options, warn_about_static_addresses
from api.formats.compose.service import ServiceTranslator
from api.formats.compose.shared_network import merge_network_sharing_services
from api.formats.compose.traefik.static_config import is_traefik
from api.formats.compose.unsupported_keys import check_unsupported_keys
from api.views.stack import LABEL
from consensus.encoding.expansion_limits import ExpansionBudget, get_expansion_budget, limit_document_expansion
from consensus.model.app_spec import AppSpec, Port
from consensus.model.volume import Volume

_SUPPORTED_KEYS = frozenset(ComposeService.__struct_encode_fields__)
_NFS_OPTION = "addr="


@limit_document_expansion("shared names, routes and warnings")
def translate_project(
    project: ComposeProject, stack: str, *, proxy: str = "", has_route_rules: bool = True
) -> DesiredObjects:
    """Return the objects that `project` describes.

    Unsupported settings are reported in the result's `notes`. `proxy` names an app outside the stack that runs Traefik,
    if any. `has_route_rules` says whether the cluster's feature level supports route rules.
    """
    notes = list(warn_about_network_options(project))
    apps: dict[str, AppSpec] = {}
    unsized, allowance = set(), ExpansionBudget("ranges of ports")
    shared = ExpansionBudget("`volumes_from` and external names")
    unnumbered: dict[str, list[Port]] = {}
    inherited, warnings = expand_volumes_from(project.services, ExpansionBudget("`volumes_from`"))
    notes += [DeployNote(*warning) for warning in warnings]
    services = _select_services_with_images(replace(project, services=inherited), notes)
    other_names, networks = map_service_dns_aliases(services, notes), NetworkResolver(project, stack)
    for name, service in services.items():
        place = f"services.{name}"
        # Inherited mounts and external names were shared objects until here, so count their size now.
        shared.spend_tree((service.volumes, service.secrets, service.configs))
        mapping = ServiceTranslator(name, service, stack, allowance)
        spec = replace(mapping.make_app(), **networks.make_network_fields(service))
        notes += mapping.notes
        # The spec may share strings with other services, and encoding copies them. Ports were already counted.
        get_expansion_budget().spend_tree(replace(spec, ports=[]))
        valid = convert_or_note(msgspec.to_builtins(spec), AppSpec, place, notes)
        if valid is None:
            continue
        if valid.name in apps:
            notes.append(DeployNote(place, f"{valid.name} is the name of another service, too", refused=True))
        apps[valid.name] = replace(valid, labels={**valid.labels, LABEL: stack}, aliases=other_names.get(name, []))
        unnumbered[valid.name] = mapping.unnumbered_ports
        if service.deploy.replicas is None and service.scale is None and not valid.is_global:
            unsized.add(valid.name)
    by_service = {name: apps[name.lower()] for name in services if name.lower() in apps}
    by_service = add_progress_deadlines(project, by_service, notes)
    by_service = apply_database_settings(project, add_image_updates(project, by_service, notes), notes)
    schedules = read_job_settings_by_service(project, by_service, notes)
    by_service |= {name: drop_long_running_settings(name, by_service[name], notes) for name in schedules}
    routes = _add_routes_to_apps(
        project, stack, services, by_service, notes, proxy=proxy, has_route_rules=has_route_rules
    )
    by_service = add_durable_responses(project, routes.apps, notes)
    apps = merge_network_sharing_services(services, {app.name: app for app in by_service.values()}, notes)
    jobs, scheduled = make_scheduled_jobs(services, apps, schedules, notes), set(map(str.lower, schedules))
    apps = {name: app for name, app in apps.items() if name not in scheduled}
    for name, app in apps.items():
        notes += [DeployNote(f"services.{name}.{path}", text, refused=True) for path, text in app.problems()]
    if limited := [name for name, app in apps.items() if app.resources.memory_limit and app.memswap_limit is None]:
        message = "without `memswap_limit`, a service gets no swap beyond its memory limit"
        notes.append(DeployNote("services", f"{message}: {', '.join(sorted(limited))}"))
    volumes, external = _translate_volumes(project, stack, notes)
    policies = read_volume_policies(project, volumes, apps, notes)
    return DesiredObjects(
        apps=apps,
        jobs=jobs,
        pins_jobs=True,
        container_names=frozenset(each.container_name.lower() for each in services.values() if each.container_name),
        volumes=volumes,
        secrets={**routes.secrets, **_collect_secrets_or_configs(project.secrets, "secrets", notes)},
        configs=_collect_secrets_or_configs(project.configs, "configs", notes),
        external=external,
        volume_policies=policies,
        unsized=frozenset(unsized),
        unnumbered_ports={
            name: ports
            for name, app in apps.items()
            if (ports := [port for each in _list_app_services(app) for port in unnumbered.get(each, ())])
        },
        notes=tuple(notes),
        suggestions=tuple(suggest_managed_databases(apps, volumes)),
    )


def _add_routes_to_apps(
    project: ComposeProject,
    stack: str,
    services: Mapping[str, ComposeService],
    apps: Mapping[str, AppSpec],
    notes: list[DeployNote],
    *,
    proxy: str,
    has_route_rules: bool,
) -> AppsWithRoutes:
    """Add routes to `apps`, taking into account the services that a partial deploy leaves out."""
    given = {name: each for name, each in project.unselected.items() if name not in project.services}
    found: list[DeployNote] = []
    others, allowance = (
        _select_services_with_images(replace(project, services=given), found),
        ExpansionBudget("ranges of ports"),
    )
    unselected = {name: ServiceTranslator(name, each, stack, allowance).make_app() for name, each in others.items()}
    routes = add_routes_to_apps(
        {**project.services, **given},
        {**apps, **unselected},
        found,
        proxies={name: each for name, each in {**services, **others}.items() if is_traefik(each)},
        contents={**project.secrets, **project.configs},
        proxy=proxy,
        has_route_rules=has_route_rules,
        unselected=unselected,
    )
    places = tuple(f"services.{name}." for name in given)
    notes += [note for note in found if note.refused or not f"{note.place}.".startswith(places)]
    return replace(routes, apps={name: app for name, app in routes.apps.items() if name not in unselected})


def _list_app_services(app: AppSpec) -> list[str]:
    """Return the compose services that make up `app`. Services that share its network are its sidecars."""
    return [app.name, *(side.name for side in app.sidecars)]


def _select_services_with_images(project: ComposeProject, notes: list[DeployNote]) -> dict[str, ComposeService]:
    """Validate and return the services that have an image. Problems are appended to `notes`."""
    services = {}
    for name, given in project.services.items():
        place = f"services.{name}"
        notes += check_unsupported_keys(place, given, _SUPPORTED_KEYS)
        if given.get("image"):
            known = {key: value for key, value in given.items() if key in _SUPPORTED_KEYS}
            service = convert_or_note(known, ComposeService, place, notes)
            if service is not None:
                services[name] = _apply_external_names(service, project)
                notes += warn_about_static_addresses(name, service)
        elif not given.get("build"):
            notes.append(DeployNote(f"{place}.image", "required, but missing", refused=True))
    return services


def _apply_external_names(service: ComposeService, project: ComposeProject) -> ComposeService:
    """Return `service` with its external volumes, secrets and configs renamed to their external names."""
    for kind in ("volumes", "secrets", "configs"):
        declared: Mapping[str, ComposeVolume | ComposeContent | None] = getattr(project, kind)
        names = {key: item.name for key, item in declared.items() if item is not None and item.external and item.name}
        if names:
            # The mounted file keeps the name that it has in the project.
            mounts = [
                replace(mount, source=names[mount.source], target=mount.target or mount.source)
                if mount.source in names
                else mount
                for mount in getattr(service, kind)
            ]
            service = replace(service, **{kind: mounts})
    return service


def _translate_volumes(
    project: ComposeProject, stack: str, notes: list[DeployNote]
) -> tuple[dict[str, Volume], frozenset[str]]:
    volumes: dict[str, Volume] = {}
    external = set()
    for key, given in project.volumes.items():
        name, declared = key.lower(), given or ComposeVolume()
        if declared.external:
            external.add((declared.name or name).lower())
            continue
        options = {option: value or "" for option, value in declared.driver_opts.items()}
        labels = {**{label: value or "" for label, value in declared.labels.items()}, LABEL: stack}
        volume = Volume(name=name, namespace=stack, labels=labels, created_at_s=0.0)
        if declared.driver not in (None, "local", "default"):
            notes.append(DeployNote(f"volumes.{key}.driver", f"expected local, got {declared.driver!r}", refused=True))
        elif any(options.values()):  # Templates fill all options from variables, which are usually empty.
            volume = _translate_local_driver_volume(volume, f"volumes.{key}.driver_opts", options, notes)
        volumes[name] = volume
    return volumes, frozenset(external)


def _translate_local_driver_volume(
    volume: Volume, place: str, options: Mapping[str, str], notes: list[DeployNote]
) -> Volume:
    """Translate the `driver_opts` of Docker's local driver into a hostpath, ephemeral or NFS volume.

    The options are those of mount(8).
    """
    kind, device = options.get("type", ""), options.get("device", "")
    mount_options = [option for option in options.get("o", "").split(",") if option]
    if kind == "none" and "bind" in mount_options:
        if not device.startswith("/"):
            text = f"expected an absolute path on the node, got {device[:80]!r}; ${{PWD}} is the current directory"
            notes.append(DeployNote(f"{place}.device", text, refused=True))
        return replace(volume, type="hostpath", path=device)
    if kind == "tmpfs":
        size = next((option[5:] for option in mount_options if option.startswith("size=")), None)
        return replace(volume, type="ephemeral", size=size)
    server = next((option[len(_NFS_OPTION) :] for option in mount_options if option.startswith(_NFS_OPTION)), None)
    if kind in ("nfs", "nfs4") and server is not None:
        others = ",".join(option for option in mount_options if not option.startswith(_NFS_OPTION))
        return replace(volume, type="nfs", server=server, path=device.lstrip(":"), mount_options=others or None)
    notes.append(DeployNote(place, f"expected options of an nfs, tmpfs or bind mount, got type {kind!r}", refused=True))
    return volume


def _collect_secrets_or_configs(
    declared: Mapping[str, ComposeContent], kind: str, notes: list[DeployNote]
) -> dict[str, ComposeContent]:
    contents = {}
    for key, given in declared.items():
        if given.external:
            continue
        if given.content is None:
            notes.append(
                DeployNote(f"{kind}.{key}", "expected `content`: only the command line can read files", refused=True)
            )
        else:
            contents[key.lower()] = given
    return contents
