"""Isolates a cloned stack: strips everything from its specs that would let it act as the production stack.

The same rules apply when a stack is cloned, and when production's files are later deployed to the clone.
"""

from collections.abc import Iterator

from msgspec.structs import replace

from api.deploy_engine.adapt.previews import make_empty_local_volume
from api.deploy_engine.model.desired_state import DeployNote, DesiredObjects
from consensus.model.app_spec import AppSpec
from consensus.model.container_settings import ContainerSettings
from consensus.model.host_access import host_access, list_non_default_capabilities, list_unsafe_security_options
from consensus.model.job import JobSpec
from consensus.model.volume import Volume
from consensus.model.workload import WorkloadSpec
from consensus.store.state import State
from consensus.store.tables import list_keys

_TIME_ZONE_FILES = ("/etc/localtime", "/etc/timezone")


def adapt_to_clone(state: State, namespace: str, wanted: DesiredObjects) -> DesiredObjects:
    """Return `wanted` with the isolation rules applied, if `namespace` is a clone.

    The clone keeps the domains and ports that neither its source stack uses, nor the stacks that this is a clone of.
    """
    if (clone := state.clones.get(namespace)) is None:
        return wanted
    stacks = [namespace]
    while stacks[-1] in state.clones and (above := state.clones[stacks[-1]].source) not in stacks:
        stacks.append(above)
    source = [state.apps[key].spec for stack in stacks[1:] for key in list_keys(state, "apps", stack)]
    apps = {name: isolate_cloned_app(spec, source) for name, spec in wanted.apps.items()}
    jobs = {name: isolate_cloned_job(spec) for name, spec in wanted.jobs.items()}
    notes = [DeployNote(namespace, f"it is a clone of {clone.source}, and stays isolated")]
    notes += (note for name in apps for note in describe_isolation_changes(wanted.apps[name], apps[name]))
    notes += (note for name in jobs for note in describe_isolation_changes(wanted.jobs[name], jobs[name]))
    notes += (note for volume in wanted.volumes.values() for note in describe_volume_isolation(volume))
    volumes = {name: isolate_cloned_volume(volume) for name, volume in wanted.volumes.items()}
    return replace(wanted, apps=apps, jobs=jobs, volumes=volumes, certificates={}, notes=(*wanted.notes, *notes))


def isolate_cloned_app(spec: AppSpec, production: list[AppSpec]) -> AppSpec:
    domains = {domain for each in production for domain in each.domains}
    taken = {port for each in production for port in each.published_addresses}
    ports = (port.unpublished_copy if (port.host_port, port.protocol) in taken else port for port in spec.ports)
    routes = [route for route in spec.routes if route.domain not in domains]
    return replace(
        _strip_host_access(spec),
        ports=list(dict.fromkeys(ports)),
        routes=routes,
        image_updates=None,
        without_copy="continue",
    )


def isolate_cloned_job(spec: JobSpec) -> JobSpec:
    return replace(_strip_host_access(spec), suspended=spec.suspended or spec.schedule is not None)


def is_shared(volume: Volume) -> bool:
    return volume.is_remote or volume.type == "hostpath"


def isolate_cloned_volume(volume: Volume) -> Volume:
    # Without origins, because the clone was not deployed from the original's folder.
    sources = volume.sources and tuple(replace(each, origins=()) for each in volume.sources)
    return replace(make_empty_local_volume(volume) if is_shared(volume) else volume, sources=sources, separations=())


def list_host_access_fields(spec: WorkloadSpec) -> list[str]:
    """Return the spec's fields that grant host access, ignoring mounts of the time zone files."""
    return [
        path
        for path, value in host_access(spec).items()
        if not (path.endswith("binds") and all(bind.host_path in _TIME_ZONE_FILES for bind in value))
    ]


def describe_isolation_changes[W: WorkloadSpec](given: W, isolated: W) -> Iterator[DeployNote]:
    if fields := list_host_access_fields(given):
        yield DeployNote(given.name, f"a clone has no access to nodes, so it runs without {', '.join(fields)}")
    if isinstance(given, JobSpec) and given.schedule is not None and not given.suspended:
        yield DeployNote(given.name, "its schedule is suspended in the clone")
    if isinstance(given, AppSpec) and isinstance(isolated, AppSpec):
        ports = sorted(given.published_addresses.keys() - isolated.published_addresses.keys())
        lost = sorted(given.domains - isolated.domains) + [
            f"port {number}/{protocol}" for number, protocol in ports[:5]
        ]
        if lost:
            yield DeployNote(given.name, f"the clone does not serve {', '.join(lost)}{', …' * bool(ports[5:])}")


def describe_volume_isolation(volume: Volume) -> Iterator[DeployNote]:
    if is_shared(volume):
        yield DeployNote(f"volume {volume.name}", f"the clone has an empty local volume instead of type {volume.type}")


def _strip_host_access[W: WorkloadSpec](spec: W) -> W:
    mode = None if spec.network_mode == "host" else spec.network_mode
    spec = replace(spec, network_mode=mode, pid=None, ipc=None, priority_class="low-priority")
    return _strip_container_privileges(spec).map_side_containers(_strip_container_privileges)


def _strip_container_privileges[C: ContainerSettings](container: C) -> C:
    return replace(
        container,
        binds=[],
        privileged=False,
        devices=[],
        gpus=None,
        gpu_vendor=None,
        cap_add=[name for name in container.cap_add if not list_non_default_capabilities([name])],
        security_opt=[option for option in container.security_opt if not list_unsafe_security_options([option])],
    )
