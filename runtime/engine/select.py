"""Open a node's container engine, or select one (Docker or the process engine) for a new node."""

from pathlib import Path
from typing import Literal

import anyio.to_thread
import structlog

from runtime.engine.base import Engine
from runtime.engine.docker.engine import DockerEngine
from runtime.engine.docker_api import Docker
from runtime.engine.errors import EngineUnavailable
from runtime.engine.process.engine import ProcessEngine
from runtime.engine.system_reserve import NodeReserveLimiter

EngineName = Literal["docker", "process"]
EngineKind = Literal["auto", "docker", "process"]

_log = structlog.get_logger()


async def open_engine(
    name: EngineName,
    *,
    docker_host: str | None,
    data_dir: Path,
    address: str,
    reserve: NodeReserveLimiter | None = None,
) -> Engine:
    """Open the engine, without checking that it responds.

    Args:
        docker_host: Docker's address; None means `$DOCKER_HOST`, or else the default socket.
        data_dir: where the process engine stores its tasks.
        address: this machine's IP address, on which the process engine's tasks listen.
        reserve: limits all containers together.

    Raises:
        ValueError: `docker_host` is not an address.
    """
    if name == "docker":
        return DockerEngine(Docker(docker_host), address=address, reserve=reserve)
    engine = await anyio.to_thread.run_sync(lambda: ProcessEngine(data_dir, address=address, reserve=reserve))
    await engine.stop_tasks_with_lost_address()
    return engine


async def select_engine(
    kind: EngineKind,
    *,
    docker_host: str | None,
    data_dir: Path,
    address: str,
    reserve: NodeReserveLimiter | None = None,
) -> Engine:
    """Select and open the engine of a new node. `auto` selects Docker if it responds, or else the process engine.

    The daemon's log records the choice and its reason. See `open_engine` for the other arguments.

    Raises:
        EngineUnavailable: `kind` is docker, and Docker does not respond.
    """
    why = "it was asked for"
    if kind != "process":
        engine = await open_engine(
            "docker", docker_host=docker_host, data_dir=data_dir, address=address, reserve=reserve
        )
        try:
            await engine.ping()
        except EngineUnavailable as error:
            await engine.aclose()
            if kind == "docker":
                raise
            why = str(error)
        except BaseException:
            await engine.aclose()
            raise
        else:
            _log.info("engine_selected", engine="docker", why=why if kind == "docker" else "it answers")
            return engine
    engine = await open_engine("process", docker_host=None, data_dir=data_dir, address=address, reserve=reserve)
    report = _log.info if kind == "process" else _log.warning
    report("engine_selected", engine="process", data_dir=str(data_dir), address=address, why=why)
    return engine
