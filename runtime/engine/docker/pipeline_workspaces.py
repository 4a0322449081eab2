"""Run CI pipeline commands in containers that share a workspace directory, stored in a dedicated volume."""

from collections import defaultdict
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextlib import asynccontextmanager
from functools import partial
from typing import Any

import anyio

from runtime.engine.docker.build_step_cgroups import CPU_SHARES, MAX_PROCESSES, OOM_SCORE, StepLimits
from runtime.engine.docker.cgroup_placement import ParentCgroupPlacer
from runtime.engine.docker.errors import translate_docker_errors
from runtime.engine.docker.pipeline_caches import PipelineCacheVolumes
from runtime.engine.docker_api import Docker, DockerError
from runtime.engine.docker_api.containers import DockerContainer
from runtime.engine.docker_api.exec import Stream
from runtime.engine.docker_api.multiplexed import LineParser
from runtime.engine.errors import ImageNotFound, PathNotFound
from runtime.labels import CLUSTER, NODE

OutputCallback = Callable[[Sequence[str]], Awaitable[None]]
"""A callback that receives lines of a command's output."""
LABEL = "hivemind.workspace"
"""The label on the containers and volumes of workspaces. Its value is the node id."""
_MAX_LINE_BYTES = 64 * 1024


class DockerWorkspaces:
    """Creates and deletes a node's pipeline workspaces, and gives access to the pipeline caches."""

    def __init__(self, docker: Docker, placer: ParentCgroupPlacer) -> None:
        self._docker = docker
        self._placer = placer
        self.caches = PipelineCacheVolumes(docker)

    @asynccontextmanager
    async def open_workspace(
        self, node_id: str, name: str, image: str, files: AsyncIterator[bytes], place: str
    ) -> AsyncIterator[DockerWorkspace]:
        """Yield a new workspace filled from the tar archive `files`, and delete it afterwards.

        The archive must have its files under the directory `place`. Raises EngineError.
        """
        workspace = DockerWorkspace(self._docker, self._placer, node_id, name, image, place)
        try:
            with translate_docker_errors({404: ImageNotFound}):
                await self._docker.volumes.create({"Name": name, "Labels": {LABEL: node_id}})
                holder = await workspace.create_file_access_container()
                await holder.put_archive("/", files)
            yield workspace
        finally:
            with anyio.CancelScope(shield=True):
                await self.delete_all(node_id, lambda each: each == name)

    async def delete_all(self, node_id: str, has_ended: Callable[[str], bool]) -> None:
        """Delete the node's workspaces for whose names `has_ended` returns True. Raises EngineError."""
        filters = {"label": [f"{LABEL}={node_id}"]}
        with translate_docker_errors({}):
            for container in await self._docker.containers.list(all=True, filters=filters):
                if all(has_ended(each.removeprefix("/").rpartition("-")[0]) for each in container["Names"]):
                    await _delete(container)
            for volume in (await self._docker.volumes.list(filters=filters)).get("Volumes") or ():
                if has_ended(volume["Name"]):
                    await (await self._docker.volumes.get(volume["Name"])).delete(force=True)


class DockerWorkspace:
    """One pipeline workspace: the volume `name`, mounted at ``/place`` in each step's container.

    `image` is used only for the never-started container through which files are copied.
    """

    def __init__(
        self, docker: Docker, placer: ParentCgroupPlacer, node_id: str, name: str, image: str, place: str
    ) -> None:
        self._docker = docker
        self._placer = placer
        self._name = name
        self._place = f"/{place}"
        self._mount = {"Type": "volume", "Source": name, "Target": self._place, "VolumeOptions": {"NoCopy": True}}
        # Containers inherit their image's labels, which could make the agent mistake them for replicas.
        self._common: dict[str, Any] = {"Image": image, "Labels": {LABEL: node_id, CLUSTER: "", NODE: ""}}

    async def create_file_access_container(self) -> DockerContainer:
        """Create a container that is never started, through which the engine reads and writes the workspace's files."""
        config = {**self._common, "Entrypoint": ["never-started"], "HostConfig": {"Mounts": [self._mount]}}
        return await self._docker.containers.create_or_replace(f"{self._name}-files", config)

    async def run(
        self,
        command: str,
        *,
        image: str,
        env: Mapping[str, str],
        mounts: Sequence[Mapping[str, Any]],
        limits: StepLimits,
        show: OutputCallback,
    ) -> int:
        """Run `command` with the shell of `image`, and return its exit code.

        Cancelling the call kills the command. Raises EngineError.
        """
        config = {
            **self._common,
            "Image": image,
            "Entrypoint": ["/bin/sh", "-ec"],
            "Cmd": [command],
            "User": "0:0",
            "WorkingDir": self._place,
            "Env": [f"{name}={value}" for name, value in env.items()],
            "Healthcheck": {"Test": ["NONE"]},
            "HostConfig": {
                "Mounts": [self._mount, *mounts],
                "Init": True,
                "SecurityOpt": ["no-new-privileges"],
                "NanoCpus": round(limits.cpu_cores * 1_000_000_000),
                "CpuShares": CPU_SHARES,
                "OomScoreAdj": OOM_SCORE,
                # Equal to Memory, it allows no swap.
                "MemorySwap": limits.memory_bytes,
                "Memory": limits.memory_bytes,
                "PidsLimit": MAX_PROCESSES,
                "LogConfig": {"Type": "none"},
            },
        }
        with translate_docker_errors({404: ImageNotFound}):
            container = await self._placer.create(config, f"{self._name}-step", replace=True)
            try:
                # Unlike a followed log, the attached streams never lack the last lines.
                async with container.attach(stdout=True, stderr=True) as output:
                    await self._placer.start(container)
                    await _forward_output_lines(output, show)
                return int((await container.wait())["StatusCode"])
            finally:
                with anyio.CancelScope(shield=True):
                    await _delete(container)

    async def read(self, path: str = "") -> AsyncIterator[bytes]:
        """Stream a file or directory of the workspace as a tar archive. Raises EngineError."""
        with translate_docker_errors({404: PathNotFound}):
            holder = self._docker.containers.container(f"{self._name}-files")
            async with holder.get_archive(f"{self._place}/{path}".rstrip("/")) as pieces:
                while (piece := await pieces.get()) is not None:
                    yield piece.data


async def _forward_output_lines(output: Stream, show: OutputCallback) -> None:
    """Pass the container's output lines to `show` until the container exits."""
    parsers = defaultdict[int, LineParser](partial(LineParser, _MAX_LINE_BYTES))
    while batch := await output.read_batch():
        lines = [line for message in batch for line in parsers[message.stream].feed(message.data)]
        if lines:
            await show([line.decode(errors="replace") for line in lines])
    await show([line.decode(errors="replace") for parser in parsers.values() for line in parser.close()])


async def _delete(container: DockerContainer) -> None:
    try:
        await container.delete(force=True, v=True)
    except DockerError as error:
        if error.status != 404:
            raise
