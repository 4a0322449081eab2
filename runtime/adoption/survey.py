"""Finds a compose project by the labels of its containers, and describes it for the plan of a deploy."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager, suppress

import structlog
import trio
from msgspec import Struct

from consensus.model.adoption import AdoptedContainer
from consensus.model.architecture import architecture
from consensus.model.image import ImageFound
from consensus.model.published_port import PublishedPort
from runtime import labels
from runtime.container_access import EngineRefusal, EngineTrouble
from runtime.engine.base import ContainerState, Engine, Mount
from runtime.engine.errors import ContainerNotFound, EngineError, ImageNotFound
from runtime.peers.nodes import Nodes, Service

log = structlog.get_logger()

PROJECT_LABEL = "com.docker.compose.project"
SERVICE_LABEL = "com.docker.compose.service"
_NUMBER_LABEL = "com.docker.compose.container-number"
_ONE_OFF_LABEL = "com.docker.compose.oneoff"
_HOLDER_TIMEOUT_S = 2.0


class ProjectContainer(Struct, frozen=True, kw_only=True):
    """A container of a project. `number` counts those of its service. `docker compose run` creates one-off ones."""

    engine_id: str
    name: str
    service: str
    number: int
    image: str
    is_one_off: bool
    is_running: bool
    restart_policy: str
    mounts: tuple[Mount, ...]

    def as_adopted(self) -> AdoptedContainer:
        return AdoptedContainer(
            engine_id=self.engine_id, name=self.name, restart_policy=self.restart_policy, is_running=self.is_running
        )


class ProjectSurvey(Struct, frozen=True, kw_only=True):
    """What the plan of an adoption needs to know.

    Attributes:
        volumes: the directories of the engine's volumes, by name; "" for one whose files are not on this machine.
        writers: by volume name or host path, a running container outside of the project that writes to it.
        images: the registry's digests of the containers' images.
    """

    containers: list[ProjectContainer]
    volumes: dict[str, str]
    writers: dict[str, str]
    images: dict[str, ImageFound]


FIND_PROJECT = Service("compose.find_project", str, list[ProjectContainer])
SURVEY_PROJECT = Service("compose.survey_project", str, ProjectSurvey, timeout_s=60.0)


def is_running(container: ContainerState) -> bool:
    return container.status in ("running", "paused", "restarting")


async def list_containers(engine: Engine, project: str) -> list[ProjectContainer]:
    """Return the containers of a project by name, without one-off ones that have ended. Raises EngineError."""
    found = []
    for state in await engine.list({PROJECT_LABEL: project}):
        is_one_off, number = state.labels.get(_ONE_OFF_LABEL) == "True", state.labels.get(_NUMBER_LABEL, "")
        # An image that compose has built passes its labels on to our own containers.
        if labels.CLUSTER in state.labels or (is_one_off and not is_running(state)):
            continue
        with suppress(ContainerNotFound):
            setup = await engine.inspect_setup(state.engine_id)
            container = ProjectContainer(
                engine_id=state.engine_id,
                name=state.name,
                service=state.labels.get(SERVICE_LABEL, ""),
                number=int(number) if number.isdecimal() else 1,
                image=state.image,
                is_one_off=is_one_off,
                is_running=is_running(state),
                restart_policy=setup.restart_policy,
                mounts=setup.mounts,
            )
            found.append(container)
    return sorted(found, key=lambda container: container.name)


async def describe_port_holder(engine: Engine, port: PublishedPort) -> str:
    """Describe the compose container that publishes a port; "" if none is found."""
    try:
        with trio.move_on_after(_HOLDER_TIMEOUT_S):
            for state in filter(is_running, await engine.list({_ONE_OFF_LABEL: "False"})):
                if (port.host_port, port.protocol) in (await engine.inspect_setup(state.engine_id)).host_ports:
                    return f"container {state.name} of compose project {state.labels.get(PROJECT_LABEL)}"
    except EngineError as error:
        log.info("port_holder_unknown", port=str(port), reason=str(error))
    return ""


class ProjectSurveyor:
    """`is_local`: whether the engine is on this machine."""

    def __init__(self, engine: Engine, *, is_local: bool) -> None:
        self._engine = engine
        self._is_local = is_local

    def serve(self, nodes: Nodes) -> None:
        nodes.serve(FIND_PROJECT, self._find)
        nodes.serve(SURVEY_PROJECT, self._survey)

    async def _find(self, project: str) -> list[ProjectContainer]:
        with _translate_errors():
            return await list_containers(self._engine, project)

    async def _survey(self, project: str) -> ProjectSurvey:
        if not self._is_local:
            raise EngineRefusal("its container engine is on another machine, whose files it cannot copy")
        with _translate_errors():
            containers = await list_containers(self._engine, project)
            own = {each.engine_id for each in containers}
            others = [each for each in await self._engine.list({}) if is_running(each) and each.engine_id not in own]
            volumes = {
                each.name: each.path if each.driver == "local" and not each.on_demand else ""
                for each in await self._engine.list_volumes({})
                if labels.CLUSTER not in each.labels
            }
            images = {}
            for image in {each.image for each in containers}:
                with suppress(ImageNotFound):
                    found = await self._engine.ensure_image(image, policy="never")
                    if found.digest is not None:
                        images[image] = ImageFound(found.digest, [architecture(found.architecture)])
        writers = {source: each.name for each in others for source in each.writes}
        return ProjectSurvey(containers=containers, volumes=volumes, writers=writers, images=images)


@contextmanager
def _translate_errors() -> Iterator[None]:
    try:
        yield
    except EngineError as error:
        raise EngineTrouble(f"its container engine has failed: {error}") from error
