"""The facts that the checks of a deploy's mounts share, and the steps with which they offer a source a home."""

from collections.abc import Collection, Iterable, Iterator, Mapping

from msgspec.structs import replace

from api.admission.old_copies import MayRead
from api.formats.compose.mounts.facts import ProjectFacts, ProjectMount, SourceHome
from api.formats.compose.mounts.recorded import RecordedHomes
from api.formats.compose.translation import list_stack_specs
from api.interfaces.next_step import NextStep
from api.stacks.mounts.container_paths import (
    ContainerPath,
    MountedData,
    make_container_path,
    map_project_mounts,
    map_spec_mounts,
)
from consensus.model.mount_source import (
    Separation,
    is_path_source,
)
from consensus.model.namespace import strip_namespace
from consensus.model.volume import Volume
from consensus.model.workload import WorkloadSpec
from consensus.queries.deploys.stack_deploys import find_row_by_name
from consensus.queries.mount_sources.source_homes import find_machine_node, map_homes
from consensus.store.anonymous_volumes import list_inherited_mounts
from consensus.store.state import State


class MountReview:
    """The mounts of a deploy, beside what the stack mounts now and its recorded homes.

    Args:
        facts: the facts with the resolved mounts, or None if the client has only sent volume names.
        wanted: what the deploy's specs mount, if they are known yet.
        declared: the volumes that the deploy defines.
        workloads: the deploy's specs, if they are known yet.
        skipped: the project's services that the deploy leaves alone.

    Attributes:
        project_specs: the deploy's specs, and the present ones of the skipped services.
        specs: the specs that the stack has now.
        volumes: the stack's homes, and its other volumes that are or would be mounted.
        anonymous: the anonymous volume that each replica has at a container path.
        new_apps: the app that each service would join, if it now runs in another one.
        homes: the resolved home of each source.
        own_node: the node on whose machine the project's files are, if any.
        warnings: what the checks have noted, but not refused.
    """

    def __init__(
        self,
        state: State,
        stack: str,
        facts: ProjectFacts | None,
        may_read: MayRead,
        wanted: Mapping[ContainerPath, MountedData] = {},
        declared: Mapping[str, Volume] = {},
        workloads: Collection[WorkloadSpec] = (),
        skipped: Collection[str] = (),
    ) -> None:
        self.state, self.stack, self.may_read, self.declared = state, stack, may_read, declared
        self.knows_sources, self.facts = facts is not None, facts or ProjectFacts(mounts=[])
        self.specs = specs = list(list_stack_specs(state, stack))
        self.project_specs = [*workloads, *(each for each in specs if strip_namespace(each.name) in skipped)]
        names = [strip_namespace(mount.name) for spec in specs for mount in spec.all_volume_mounts]
        names += [each.volume for each in (*wanted.values(), *(mount.home for mount in self.facts.mounts)) if each]
        self.anonymous = [each for spec in specs for each in _list_anonymous_volumes(state, stack, spec)]
        apps = _map_services_to_apps(specs)
        self.new_apps = {key: app for key, app in _map_services_to_apps(workloads).items() if apps.get(key, app) != app}
        self.volumes = map_homes(state, stack, [*names, *(name for _, name in self.anonymous)])
        self.own_node = find_machine_node(state, self.facts.origins.machine) if self.facts.origins else None
        self.recorded = RecordedHomes(self.volumes, self.facts, self.own_node)
        self.running = map_spec_mounts(specs, self.volumes)
        self.wanted = {**wanted, **map_project_mounts(self.facts.mounts, self.volumes)}
        self.homes = {mount.source: mount.home for mount in self.facts.mounts}
        self.warnings: list[str] = []

    def is_running(self, mount: ProjectMount) -> bool:
        path = make_container_path(mount.service, mount.target)
        old, new = self.running.get(path), self.wanted[path]
        return old is not None and (old.address, old.host_path) == (new.address, new.host_path)

    def is_separate(self, source: str, volume: Volume) -> bool:
        return Separation(self.stack, source) in volume.separations

    def was_moved(self, source: str, home: SourceHome) -> bool:
        """Return whether `home` belongs to another path, and not just to a parent that still contains `source`."""
        own = (each for each in self.recorded.records if each.name == home.volume and not each.source.is_former)
        between = ((each, self.facts.find_inner_path(source, each.source.path)) for each in own)
        return not any(inner is not None and each.make_home(inner).address == home.address for each, inner in between)


def _map_services_to_apps(specs: Iterable[WorkloadSpec]) -> dict[str, str]:
    return {
        strip_namespace(container.name).lower(): strip_namespace(spec.name)
        for spec in specs
        for _, container in spec.containers
    }


def _list_anonymous_volumes(state: State, stack: str, spec: WorkloadSpec) -> Iterator[tuple[ContainerPath, str]]:
    service = strip_namespace(spec.name)
    app = find_row_by_name(state, "apps", stack, service)
    for mount in () if app is None else list_inherited_mounts(state, app.name, app.spec):
        yield make_container_path(mount.container or service, mount.path), strip_namespace(mount.volume)


def is_written_home(volume: Volume) -> bool:
    """Return whether containers could write to a home. Those of other stacks can, if it is a folder of a node."""
    return any(each.is_written or volume.type == "hostpath" for each in volume.sources or ())


def describe_source(source: str) -> str:
    return source if is_path_source(source) else f"the named volume {source}"


def bind_source(stack: str, source: str, home: SourceHome) -> NextStep:
    name = describe_source(source)
    inner = ("--subpath", home.sub_path) if home.sub_path else ()
    command = ("volume", "bind", home.volume, source, "-n", stack, *inner)
    return NextStep(action="choose_data", text=f"Use the data in volume {home.address} for {name}.", command=command)


def create_home(stack: str, source: str, home: SourceHome) -> NextStep:
    step = bind_source(stack, source, home)
    text = f"Give {source} a new volume, which starts with your local files."
    return replace(step, text=text, command=(*(step.command or ()), "--create"))
