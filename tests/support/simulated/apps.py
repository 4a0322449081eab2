"""Apps on a simulated cluster whose programs can be counted."""

from typing import Any

from tests.support.simulated.cluster import SimulatedCluster
from tests.support.simulated.programs import Process


class Sleeper:
    """An app whose replicas sleep, like the `Sleeper` of real daemons."""

    def __init__(self, cluster: SimulatedCluster, name: str) -> None:
        self.name = name
        self._cluster = cluster

    def body(self, replicas: int, **more: Any) -> dict[str, Any]:
        """Return the request body for ``POST /deploy``."""
        command = ["sleep", "86400", self.name]
        return {"name": self.name, "image": "sleeper", "command": command, "replicas": replicas, **more}

    def processes(self) -> list[Process]:
        """Return the replicas that run, whatever the daemons know of them. A restart makes a new `Process`."""
        return [process for process in self._cluster.list_running() if process.argv[-1] == self.name]
