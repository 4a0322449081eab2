"""Ends daemons and what they leave running on purpose: shims with their tasks, and containers.

`python -m tests.support.leftovers FOLDER DOCKER_HOST [NODE…]` does this for a test run that was killed (see `reaper`).
DOCKER_HOST is empty if the run used no container engine.
"""

import sys
from collections.abc import Iterable
from pathlib import Path

from runtime.data_mounts.memory_folder import MemoryFolder
from runtime.engine.process.cpu_cgroups import CpuLimitCgroups
from runtime.labels import NODE
from tests.support.engine_api import EngineApi
from tests.support.pools import remove_pools
from tests.support.processes import end_processes_of


def end_leftovers(folder: Path, docker_host: str = "", nodes: Iterable[str] = ()) -> None:
    """End the processes of the data directories in `folder`, and remove their control groups, and the containers and
    volumes of `nodes`. Storage pools are unmounted and deleted."""
    end_processes_of(folder)
    groups = CpuLimitCgroups()
    for task in folder.glob("*/engine/tasks/*"):
        groups.remove_group(task.name)
    nodes = list(nodes)
    if docker_host:
        engine = EngineApi(docker_host)
        for node in nodes:
            engine.remove_containers({NODE: node})
            engine.remove_volumes({NODE: node})
    for node in nodes:
        for secrets in Path("/run/hivemind").glob(f"*-{node}"):
            MemoryFolder(secrets).remove()
    remove_pools(folder)


if __name__ == "__main__":
    data_dirs, engine_host, *names = sys.argv[1:]
    end_leftovers(Path(data_dirs), engine_host, names)
