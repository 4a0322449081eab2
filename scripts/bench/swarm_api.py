"""Requests to Docker Swarm's API that correspond to those of api.py.

The swarm has a service with 100 replicas that cannot be placed, and services that the writing clients change. Requests
use the engines' default unix sockets, which are cheaper for the engine than TCP.
"""

from collections.abc import Iterator
from contextlib import contextmanager

import msgspec
from msgspec import Struct

from scripts.bench.contenders import COMMAND, Swarm
from scripts.bench.http_load import Load
from tests.lab.host import Host
from tests.lab.lab import Lab
from tests.support.images import BUSYBOX_IMAGE
from tests.support.waiting import wait_until

NOWHERE = {"Constraints": ["node.labels.place==nowhere"]}


class SwarmOperation(Struct, frozen=True):
    """Swarm requires the current version of an object in each write, which is read from `version_path` first."""

    method: str
    path: str
    version_path: str = ""
    bodies: tuple[str, ...] = ()


def operations(writers: int) -> dict[str, SwarmOperation]:
    """The operations by the names that api.py uses."""
    bodies = tuple(msgspec.json.encode(_service(f"w{number}", 0)).decode() for number in range(writers))
    return {
        "list 100": SwarmOperation("GET", "/tasks"),
        "get app": SwarmOperation("GET", "/services/many"),
        "health": SwarmOperation("GET", "/_ping"),
        "write": SwarmOperation("POST", "/services/w{n}/update?version={version}", "/services/w{n}", bodies),
    }


def load_of(operation: SwarmOperation, host: Host, clients: int, seconds: float) -> Load:
    socket = host.docker_host.removeprefix("unix://")
    path, bodies = operation.path, list(operation.bodies)
    return Load(socket, 0, operation.method, path, clients, seconds, {}, bodies, version_path=operation.version_path)


@contextmanager
def filled_swarm(nodes: int, writers: int) -> Iterator[dict[str, Host]]:
    """Yields the leader's host and, if there are several nodes, a follower's. All are managers."""
    with Lab(nodes) as lab:
        swarm = Swarm(lab)
        swarm.start()
        engine = lab.host(1).engine
        for number in range(writers):
            engine.call("POST", "/services/create", _service(f"w{number}", 0))
        engine.call("POST", "/services/create", _service("many", 100))
        wait_until(lambda: len(engine.call("GET", "/tasks")) == 100, 60.0)
        yield {"leader": lab.host(1), **({"follower": lab.host(2)} if nodes > 1 else {})}


def _service(name: str, replicas: int) -> dict[str, object]:
    container = {"Image": BUSYBOX_IMAGE, "Command": COMMAND}
    template = {"ContainerSpec": container, "Placement": NOWHERE}
    return {"Name": name, "TaskTemplate": template, "Mode": {"Replicated": {"Replicas": replicas}}}
