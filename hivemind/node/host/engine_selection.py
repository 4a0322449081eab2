"""Selects the container engine for this node's tasks at the first start, and reuses it on later starts.

The process engine runs commands directly on the machine, without containers. Tasks meant for Docker must never run
there just because Docker starts later than the daemon.
"""

import os
import platform
from pathlib import Path

import structlog
import trio
from msgspec import Struct
from msgspec.structs import replace

from consensus.model.node import NodeFacts
from hivemind.config import DaemonConfig
from hivemind.node.host import stored_engine
from hivemind.node.host.stored_engine import StoredEngine
from hivemind.observability import systemd_notify
from hivemind.peer.identity import Identity
from runtime import labels
from runtime.engine.base import Engine, EngineInfo
from runtime.engine.docker.engine import DockerEngine
from runtime.engine.docker_api import Docker
from runtime.engine.docker_api.local_engine import find_installed_engine
from runtime.engine.errors import EngineError, EngineUnavailable
from runtime.engine.select import EngineKind, EngineName, open_engine, select_engine
from runtime.engine.system_reserve import NodeReserveLimiter, ReserveSettings
from runtime.peers.errors import IdentityBroken, IdentityMissing

log = structlog.get_logger()


class EngineInUse(Exception):
    """The settings select a different engine than the one that has this node's containers.

    The message is written for the user.
    """


class NodeEngine(Struct, frozen=True):
    """A container engine, with the info from its last response.

    `away` is set only while the engine is unreachable. It holds the node's facts from when the engine last responded.
    """

    engine: Engine
    info: EngineInfo
    away: StoredEngine | None = None

    @property
    def docker_host(self) -> str:
        """The Docker daemon's address, or "" for the process engine."""
        return self.engine.networks.host if isinstance(self.engine, DockerEngine) else ""

    def to_stored_engine(self, facts: NodeFacts) -> StoredEngine:
        return StoredEngine(docker_host=self.docker_host, facts=facts)


async def find_engine(config: DaemonConfig) -> NodeEngine:
    """Open the engine that this node used before, or select an engine for a new node.

    Raises:
        EngineUnavailable: a new node's engine does not respond.
        EngineInUse: `--runtime` or `--docker-host` selects a different engine than the one with this node's containers.
    """
    asked = _requested_engine(config)
    identity = await _load_identity(config.data_dir)
    memory = None if identity is None else await _load_previous_engine(config, identity)
    if identity is None or memory is None:
        return await _choose_new_engine(config)
    name: EngineName = "process" if memory.facts.engine == "process" else "docker"
    docker_host = config.docker_host or os.environ.get("DOCKER_HOST") or memory.docker_host or None
    engine = await open_engine(
        name,
        docker_host=docker_host,
        data_dir=_get_engine_dir(config),
        address=config.advertise,
        reserve=_make_system_resource_reserve(config),
    )
    if asked not in ("auto", name):
        try:
            await _check_engine_unused(engine, identity, asked)
        finally:
            await engine.aclose()
        return await _choose_new_engine(config)
    if name == "docker":
        await _stop_embedded_engine_processes(config)
    try:
        await engine.ping()
        return NodeEngine(engine, await engine.info())
    except EngineUnavailable as error:
        log.warning("engine_unavailable", engine=name, reason=str(error), action="the node waits for it")
        return NodeEngine(engine, _make_engine_info(memory.facts), memory)


def _requested_engine(config: DaemonConfig) -> EngineKind:
    """Return the engine that the settings request. Setting a Docker host implies Docker."""
    if config.runtime == "auto":
        return "docker" if config.docker_host else "auto"
    return "process" if config.runtime == "process" else "docker"


def _make_system_resource_reserve(config: DaemonConfig) -> NodeReserveLimiter:
    return NodeReserveLimiter(ReserveSettings(config.reserved_memory, config.reserved_pids))


def _get_engine_dir(config: DaemonConfig) -> Path:
    return config.data_dir / "engine"


async def _choose_new_engine(config: DaemonConfig) -> NodeEngine:
    """Select a new node's engine.

    When running as a system service, do not fall back to the process engine if an installed engine is merely down.
    """
    asked = _requested_engine(config)
    installed = find_installed_engine() if asked == "auto" and systemd_notify.is_service() else None
    try:
        engine = await select_engine(
            "docker" if installed else asked,
            docker_host=config.docker_host,
            data_dir=_get_engine_dir(config),
            address=config.advertise,
            reserve=_make_system_resource_reserve(config),
        )
    except EngineUnavailable as error:
        if not installed:
            raise
        raise EngineUnavailable(
            f"{error}. Start {installed}, or set `runtime: process` to run commands without containers"
        ) from error
    return NodeEngine(engine, await engine.info())


async def _load_identity(data_dir: Path) -> Identity | None:
    """Load the node's identity, or return None if it is missing or damaged.

    `obtain_identity` reports the damage later.
    """
    try:
        return await trio.to_thread.run_sync(Identity.load, data_dir)
    except IdentityMissing, IdentityBroken:
        return None


async def _load_previous_engine(config: DaemonConfig, identity: Identity) -> StoredEngine | None:
    """Return the engine that this node used before, or None if it has not had one.

    Older versions did not store the engine, and chose one at each start. If the process engine ran last, it may
    therefore have been a fallback for an unreachable Docker.
    """
    memory = await trio.to_thread.run_sync(stored_engine.load, config.data_dir)
    if memory is not None:
        return memory
    memory = await trio.to_thread.run_sync(
        stored_engine.recover_engine_from_raft_log, config.data_dir, identity.node_id
    )
    if memory is None or memory.facts.engine == "docker" or config.runtime != "auto":
        return memory
    if config.docker_host or await _has_docker_containers(identity):
        return replace(memory, facts=replace(memory.facts, engine="docker"))
    return memory


async def _has_docker_containers(identity: Identity) -> bool:
    docker = DockerEngine(Docker())
    try:
        await docker.ping()
        return bool(await docker.list(labels.make_node_ownership_labels(identity.cluster_id, identity.node_id)))
    except EngineError:
        return False
    finally:
        await docker.aclose()


async def _check_engine_unused(engine: Engine, identity: Identity, asked: str) -> None:
    """Raise `EngineInUse` unless `engine` confirms that it has no containers or volumes of this node."""
    own = labels.make_node_ownership_labels(identity.cluster_id, identity.node_id)
    try:
        await engine.ping()
        containers, volumes = len(await engine.list(own)), len(await engine.list_volumes(own))
    except EngineError as error:
        reason = f"this node's containers are on it, and it does not say whether any are left ({error})"
    else:
        if not containers and not volumes:
            return
        reason = f"it has {containers} containers and {volumes} volumes of this node"
    raise EngineInUse(
        f"runtime: expected {engine.name!r}, since {reason}, got {asked!r}. To change it, start with {engine.name!r},"
        f" drain the node (`hivemind node drain {identity.node_id} --wait`) and remove or move its volumes"
    )


async def _stop_embedded_engine_processes(config: DaemonConfig) -> None:
    """Stop the processes that older versions ran directly on the machine while Docker was unreachable."""
    if not await trio.Path(_get_engine_dir(config), "tasks").is_dir():
        return
    embedded = await open_engine(
        "process", docker_host=None, data_dir=_get_engine_dir(config), address=config.advertise
    )
    for task in await embedded.list({}):
        log.warning("process_ended", name=task.name, reason="this node's tasks are Docker's")
        await embedded.remove(task.engine_id, force=True)


def _make_engine_info(facts: NodeFacts) -> EngineInfo:
    return EngineInfo(
        name=facts.engine,
        version=facts.engine_version,
        architecture=facts.architecture or platform.machine(),
        cpu_cores=int(facts.cpu_cores),
        memory_bytes=facts.memory_bytes,
        containers_running=0,
    )
