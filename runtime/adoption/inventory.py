"""Finds a Docker Compose project by its container labels, and inventories it so that a stack can adopt it."""

import os
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import PurePosixPath

import structlog
import trio
from msgspec import Struct
from msgspec.structs import replace

from consensus.model.app_spec import STACK_LABEL
from consensus.model.architecture import normalize_architecture
from consensus.model.compose_adoption import AdoptedContainer
from consensus.model.image import ImageFound
from consensus.model.published_port import PublishedPort
from runtime import labels
from runtime.adoption.inspect_output import (
    list_configured_host_tokens,
    list_linked_containers,
    map_dns_names_by_network,
)
from runtime.adoption.moved_bind_sources import list_moved_sources
from runtime.container_access import EngineRefusal, EngineTrouble, LayerData
from runtime.engine.base import ContainerInspection, ContainerState, Engine, ForeignContainerDetails, Mount
from runtime.engine.errors import ContainerNotFound, EngineError, ImageNotFound
from runtime.peers.rpc import NodeRpc, Service
lazy from runtime.volumes.layers.data_detection import find_layer_data

log = structlog.get_logger()

PROJECT_LABEL = "com.docker.compose.project"
SERVICE_LABEL = "com.docker.compose.service"
_NUMBER_LABEL = "com.docker.compose.container-number"
_ONE_OFF_LABEL = "com.docker.compose.oneoff"
_DIRECTORY_LABEL = "com.docker.compose.project.working_dir"
_CONTAINER_LABELS = ("com.docker.compose.config-hash", _NUMBER_LABEL, _ONE_OFF_LABEL)
"""Labels that compose sets only on its own containers.

Any container started from an image that compose has built inherits the project label, but none of these labels.
"""
_HOLDER_TIMEOUT_S = 2.0
_SCAN_TIMEOUT_S = 30.0


class ProjectContainer(Struct, frozen=True, kw_only=True):
    """A container of a compose project, or another container on the same node.

    Attributes:
        number: the container's number within its service.
        is_one_off: whether `docker compose run` created it.
        project, directory: its compose project and that project's working directory; "" if it has none.
        stack: its stack or app, if it belongs to a Hivemind cluster.
        networks: its DNS names, by user-defined network.
        joins: the IDs or names of the containers that it shares namespaces with or links to.
        mentions: the DNS names of other containers that appear in its environment variables and arguments. Set only in
            a `ProjectSurvey`.
        ports: the host ports that it currently publishes.
    """

    engine_id: str
    name: str
    service: str
    number: int
    image: str
    is_one_off: bool
    is_running: bool
    restart_policy: str
    mounts: tuple[Mount, ...]
    project: str = ""
    directory: str = ""
    stack: str = ""
    networks: dict[str, tuple[str, ...]] = {}
    joins: tuple[str, ...] = ()
    mentions: tuple[str, ...] = ()
    ports: tuple[int, ...] = ()

    def as_adopted(self) -> AdoptedContainer:
        return AdoptedContainer(
            engine_id=self.engine_id, name=self.name, restart_policy=self.restart_policy, is_running=self.is_running
        )


class ProjectSurvey(Struct, frozen=True, kw_only=True):
    """The inventory of a compose project and its node, from which an adoption is planned.

    Attributes:
        volumes: the directories of the engine's volumes, by name; "" for a volume whose files are not on this machine.
        writers: for each volume name or host path, a running container outside the project that writes to it.
        images: the registry digests of the containers' images. Only nodes of version 0.7 read `images` and `writers`.
        neighbours: all other containers on the node, running or not.
        inspections: the inspect data of `containers`, by ID. A node of version 0.7 sends none.
        places: the real path, with symbolic links resolved, of each mounted path, volume name and project directory.
        layer_data: by ID, the data that `containers` have outside their mounts. A container whose scan failed is
            omitted.
        moved_sources: by ID, the host paths that running `containers` write to, but that were since renamed or
            replaced.
    """

    containers: list[ProjectContainer]
    volumes: dict[str, str]
    writers: dict[str, str]
    images: dict[str, ImageFound]
    neighbours: list[ProjectContainer] = []
    inspections: dict[str, ContainerInspection] = {}
    places: dict[str, str] = {}
    layer_data: dict[str, list[LayerData]] = {}
    moved_sources: dict[str, list[str]] = {}

    def get_real_path(self, source: str) -> str:
        """Return the real location of a mounted path or volume."""
        return self.places.get(source, source)


FIND_PROJECT = Service("compose.find_project", str, list[ProjectContainer])
"""Returns the containers of a project, given its name or the absolute path of its directory."""
FIND_VOLUMES = Service("compose.find_volumes", str, list[str])
"""Returns the Docker volumes of a project, which outlive its containers."""
SURVEY_PROJECT = Service("compose.survey_project", str, ProjectSurvey, timeout_s=60.0)


def is_running(container: ContainerState) -> bool:
    return container.status in ("running", "paused", "restarting")


def paths_overlap(one: str, other: str) -> bool:
    """Return whether two paths are equal, or one contains the other."""
    return PurePosixPath(one).is_relative_to(other) or PurePosixPath(other).is_relative_to(one)


def _get_compose_project_name(state: ContainerState) -> str:
    is_of_compose = labels.CLUSTER not in state.labels and any(name in state.labels for name in _CONTAINER_LABELS)
    return state.labels.get(PROJECT_LABEL, "") if is_of_compose else ""


def _belongs_to_project(container: ProjectContainer, project: str) -> bool:
    return container.project == project and (container.is_running or not container.is_one_off)


def _make_project_container(state: ContainerState, setup: ForeignContainerDetails) -> ProjectContainer:
    number, project = state.labels.get(_NUMBER_LABEL, ""), _get_compose_project_name(state)
    return ProjectContainer(
        engine_id=state.engine_id,
        name=state.name,
        service=state.labels.get(SERVICE_LABEL, ""),
        number=int(number) if number.isdecimal() else 1,
        image=state.image,
        is_one_off=state.labels.get(_ONE_OFF_LABEL) == "True",
        is_running=is_running(state),
        restart_policy=setup.restart_policy,
        mounts=setup.mounts,
        project=project,
        directory=state.labels.get(_DIRECTORY_LABEL, "") if project else "",
        stack=state.labels.get(STACK_LABEL) or state.labels[labels.APP] if labels.APP in state.labels else "",
        networks=map_dns_names_by_network(setup.document),
        joins=list_linked_containers(setup.document),
        ports=tuple(sorted({port for port, _ in setup.host_ports})),
    )


async def _inspect_containers(
    engine: Engine, states: Iterable[ContainerState]
) -> list[tuple[ProjectContainer, ForeignContainerDetails]]:
    found = []
    for state in sorted(states, key=lambda each: each.name):
        with suppress(ContainerNotFound):
            setup = await engine.inspect_setup(state.engine_id)
            found.append((_make_project_container(state, setup), setup))
    return found


async def list_project_containers(engine: Engine, project: str) -> list[ProjectContainer]:
    """Return a project's containers sorted by name, except finished one-off ones. Raises EngineError."""
    found = await _inspect_containers(
        engine, filter(_get_compose_project_name, await engine.list({PROJECT_LABEL: project}))
    )
    return [container for container, _ in found if _belongs_to_project(container, project)]


async def resolve_mount_sources(
    engine: Engine, containers: Sequence[ProjectContainer], paths: Iterable[str] = ()
) -> dict[str, str]:
    """Return the real paths of the containers' mounts and of `paths`, as in `ProjectSurvey.places`.

    Raises EngineError.
    """
    given = {each.name: each.path for each in await engine.list_volumes({}) if each.path}
    given |= {mount.source: mount.source for each in containers for mount in each.mounts if mount.kind == "bind"}
    return await _resolve_real_paths(
        given | {path: path for path in (*paths, *(each.directory for each in containers)) if path}
    )


async def _resolve_real_paths(paths: dict[str, str]) -> dict[str, str]:
    # A dead network file system can block this.
    return await trio.to_thread.run_sync(
        lambda: {key: os.path.realpath(path) for key, path in paths.items()}, abandon_on_cancel=True
    )


async def describe_container_using_port(engine: Engine, port: PublishedPort) -> str:
    """Describe the compose container that publishes a port, or return "" if none is found."""
    try:
        with trio.move_on_after(_HOLDER_TIMEOUT_S):
            for state in filter(is_running, await engine.list({_ONE_OFF_LABEL: "False"})):
                if (port.host_port, port.protocol) in (await engine.inspect_setup(state.engine_id)).host_ports:
                    return f"container {state.name} of compose project {state.labels.get(PROJECT_LABEL)}"
    except EngineError as error:
        log.info("port_holder_unknown", port=str(port), reason=str(error))
    return ""


class ProjectInspector:
    """Serves the RPCs that find and inventory compose projects on this node.

    `is_local` is whether the container engine runs on this machine.
    """

    def __init__(self, engine: Engine, *, is_local: bool) -> None:
        self._engine = engine
        self._is_local = is_local

    def register_rpcs(self, nodes: NodeRpc) -> None:
        nodes.serve(FIND_PROJECT, self._find_project_containers)
        nodes.serve(FIND_VOLUMES, self._find_volumes)
        nodes.serve(SURVEY_PROJECT, self._inventory_project)

    async def _find_project_containers(self, project: str) -> list[ProjectContainer]:
        with _translate_engine_errors():
            if not project.startswith("/"):
                return await list_project_containers(self._engine, project)
            found = await _inspect_containers(
                self._engine, filter(_get_compose_project_name, await self._engine.list({}))
            )
        members = [each for each, _ in found if each.directory and _belongs_to_project(each, each.project)]
        places = await _resolve_real_paths({path: path for path in (project, *(each.directory for each in members))})
        return [each for each in members if places[each.directory] == places[project]]

    async def _find_volumes(self, project: str) -> list[str]:
        with _translate_engine_errors():
            return sorted(each.name for each in await self._engine.list_volumes({PROJECT_LABEL: project}))

    async def _inventory_project(self, project: str) -> ProjectSurvey:
        if not self._is_local:
            raise EngineRefusal("its container engine is on another machine, whose files it cannot copy")
        with _translate_engine_errors():
            # Exclude the cluster's temporary helper containers.
            states = [
                it for it in await self._engine.list({}) if labels.APP in it.labels or labels.CLUSTER not in it.labels
            ]
            found = await _inspect_containers(self._engine, states)
            names = {name for each, _ in found for known in each.networks.values() for name in known}
            containers, neighbours, inspections = [], [], {}
            for each, setup in found:
                each = replace(each, mentions=tuple(sorted(names & list_configured_host_tokens(setup.document))))
                if _belongs_to_project(each, project):
                    containers.append(each)
                    inspections[each.engine_id] = await self._inspect_with_image(setup)
                else:
                    neighbours.append(each)
            volumes = {
                each.name: each.path if each.driver == "local" and not each.on_demand else ""
                for each in await self._engine.list_volumes({})
                if labels.CLUSTER not in each.labels
            }
            images = {}
            for image in {each.image for each in containers}:
                with suppress(ImageNotFound):
                    present = await self._engine.ensure_image(image, policy="never")
                    if present.digest is not None:
                        images[image] = ImageFound(present.digest, [normalize_architecture(present.architecture)])
            places = await resolve_mount_sources(self._engine, [*containers, *neighbours])
        running = (each for each in neighbours if each.is_running)
        return ProjectSurvey(
            containers=containers,
            volumes=volumes,
            writers={mount.source: each.name for each in running for mount in each.mounts if not mount.read_only},
            images=images,
            neighbours=neighbours,
            inspections=inspections,
            places=places,
            layer_data=await self._scan_writable_layers(containers),
            moved_sources=await trio.to_thread.run_sync(
                lambda: {
                    each.engine_id: list_moved_sources(each.mounts, inspections[each.engine_id])
                    for each in containers
                    if each.is_running
                },
                abandon_on_cancel=True,
            ),
        )

    async def _scan_writable_layers(self, containers: Sequence[ProjectContainer]) -> dict[str, list[LayerData]]:
        found = {}
        with trio.move_on_after(_SCAN_TIMEOUT_S):
            for each in containers:
                try:
                    changes = await self._engine.list_changes(each.engine_id)
                except EngineError as error:
                    log.info("layer_not_scanned", container=each.name, reason=str(error))
                    continue
                data = await trio.to_thread.run_sync(find_layer_data, changes) if changes else []
                # The engine creates mount points in the layer.
                found[each.engine_id] = [
                    it for it in data if not any(paths_overlap(it.path, at.target) for at in each.mounts)
                ]
        return found

    async def _inspect_with_image(self, setup: ForeignContainerDetails) -> ContainerInspection:
        try:
            return ContainerInspection(setup.document, await self._engine.inspect_image(setup.document["Image"]))
        except ImageNotFound:
            return ContainerInspection(setup.document, {})


@contextmanager
def _translate_engine_errors() -> Iterator[None]:
    try:
        yield
    except EngineError as error:
        raise EngineTrouble(f"its container engine has failed: {error}") from error
