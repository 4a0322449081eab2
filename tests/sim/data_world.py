"""A simulated cluster whose nodes run the real agent, on engines with images' `VOLUME` paths and real directories.

Each container is a database: when it starts, it reads the rows in each of its volumes, and adds one.
"""

import random
import secrets
import shutil
from collections.abc import Mapping
from pathlib import Path
from typing import Any, NamedTuple

import trio
from msgspec.structs import replace

from consensus.model.task import TaskState
from runtime import labels
from runtime.agent_config import AgentConfig
from runtime.engine.base import ContainerSpec, ImageRef, Mount, VolumeState
from runtime.engine.errors import ImageNotFound
from tests.consensus.making import CLUSTER
from tests.runtime.factories import make_agent
from tests.runtime.fake_engine import FakeEngine
from tests.sim.orchestrator_world import SimulatedMachine, World

DATA = "/data"


class Start(NamedTuple):
    """A start of a container with a volume at DATA, and the rows that it found there."""

    task_id: str
    container: str
    node_id: str
    found: list[str]
    added: str

    @property
    def slot(self) -> int:
        return int(self.task_id.split(".")[-2])

    @property
    def app(self) -> str:
        return self.task_id.split(".")[0]


class DataEngine(FakeEngine):
    """Images whose names begin with ``db`` have DATA as `VOLUME`. ``db-crashes`` exits, and ``missing`` does not exist.

    As Docker does, it makes a volume with a random name for a `VOLUME` at which nothing is mounted.
    """

    def __init__(self, world: DataWorld, node_id: str) -> None:
        super().__init__()
        self._world, self._node_id = world, node_id
        self.pull_s = world.rng.uniform(0, 2)

    async def ensure_image(self, image: str, **options: Any) -> ImageRef:
        found = await super().ensure_image(image, **options)
        if image == "missing":
            raise ImageNotFound(image)
        return replace(found, volumes=(DATA,) if image.startswith("db") else ())

    async def create(self, spec: ContainerSpec) -> str:
        own = {}
        if spec.image.startswith("db") and all(mount.target != DATA for mount in spec.mounts):
            own[DATA] = (await self.create_volume(secrets.token_hex(32), labels={})).name
            spec = replace(spec, mounts=(*spec.mounts, Mount(kind="volume", source=own[DATA], target=DATA)))
        engine_id = await super().create(spec)
        self.containers[engine_id] = replace(self.containers[engine_id], image_volumes=own)
        return engine_id

    async def start(self, engine_id: str) -> None:
        await super().start(engine_id)
        spec, running = self.specs[engine_id], [each for each in self.containers.values() if each.status == "running"]
        for mount in spec.mounts:
            if mount.target == DATA and mount.kind == "volume":
                writers = [each.name for each in running if mount.source in each.writes]
                if writers[1:]:
                    self._world.conflicts.append(f"{' and '.join(writers)} write to {mount.source}")
                self._add_row(spec.labels[labels.TASK], Path(self.volumes[mount.source].path) / "rows")
        if spec.image == "db-crashes":
            self.die(engine_id)

    def _add_row(self, container_id: str, file: Path) -> None:
        found, row = file.read_text().split() if file.exists() else [], f"row-{len(self._world.starts)}"
        file.write_text(" ".join((*found, row)))
        task_id, name = labels.get_parent_task_id(container_id), labels.side_container_name(container_id)
        self._world.starts.append(Start(task_id, name, self._node_id, found, row))

    async def remove(self, engine_id: str, *, force: bool = False, volumes: bool = False) -> None:
        own = self._get(engine_id).image_volumes
        await super().remove(engine_id, force=force)
        for name in own.values() if volumes else ():
            await self.remove_volume(name)

    async def create_volume(self, name: str, *, labels: Mapping[str, str], **options: Any) -> VolumeState:
        created = await super().create_volume(name, labels=labels, **options)
        path = self._world.folder / self._node_id / name / "_data"
        path.mkdir(parents=True, exist_ok=True)
        self.volumes[name] = replace(created, path=str(path))
        return self.volumes[name]

    async def remove_volume(self, name: str, *, force: bool = False) -> None:
        await super().remove_volume(name)
        shutil.rmtree(self._world.folder / self._node_id / name)


class DataNode(SimulatedMachine):
    def __init__(self, world: DataWorld, number: int) -> None:
        super().__init__(world, number)
        self.engine = DataEngine(world, self.id)

    def stop(self, *, power: bool) -> None:
        super().stop(power=power)
        for engine_id, container in list(self.engine.containers.items()) if power else ():
            if container.status == "running":
                self.engine.die(engine_id, 255)

    async def _run(self) -> None:
        agent = make_agent(
            node_id=self.id,
            cluster_id=CLUSTER.id,
            fsm=self.world.fsm,
            proposer=self.world.proposer,
            engine=self.engine,
            caught_up=trio.lowlevel.checkpoint,
            config=AgentConfig(engine_ping_s=60),
            now_s=trio.current_time,
        )
        with trio.CancelScope() as self._daemon:
            await agent.run()


class DataWorld(World):
    """`starts` are all starts of databases, and `conflicts` the moments at which two wrote to one volume."""

    nodes: dict[str, DataNode]  # type: ignore[assignment]

    def __init__(self, rng: random.Random, nursery: trio.Nursery, folder: Path, *, nodes: int, level: int) -> None:
        super().__init__(rng, nursery, nodes=0, level=level)
        self.folder = folder
        self.proposer = self._proposer
        self.starts: list[Start] = []
        self.conflicts: list[str] = []
        self.nodes = {f"n{i}": DataNode(self, i) for i in range(nodes)}

    def stored_rows(self) -> set[str]:
        """The rows on the disks of all nodes."""
        return {row for file in self.folder.glob("*/*/_data/rows") for row in file.read_text().split()}

    def lost_rows(self, *, per_node: bool = False) -> list[str]:
        """The starts that did not find all rows of their slot, or with `per_node` those of their node."""
        rows: dict[tuple[object, ...], list[str]] = {}
        lost = []
        for start in self.starts:
            written = rows.setdefault((start.app, start.node_id if per_node else start.slot, start.container), [])
            if start.found != written:
                lost.append(f"{start.task_id} on {start.node_id} found {start.found}, not {written}")
            written.append(start.added)
        return lost

    def problems(self) -> list[str]:
        state = self.fsm.state
        wrong = [f"{app.name} is being changed" for app in state.apps.values() if app.rollout or app.standby]
        for app in state.apps.values():
            if len(state.list_app_tasks(app.name)) != app.spec.replicas:
                wrong.append(f"{app.name} has {[task.id for task in state.list_app_tasks(app.name)]}")
        for task in state.tasks.values():
            if not task.is_finished_job_attempt and (
                not task.serving or state.is_outdated(task) or task.status.state != TaskState.RUNNING
            ):
                wrong.append(f"{task.id}: {task.status.state.api_name}, {task.placement_message}{task.message}")
        return wrong
