"""A cluster of daemons on the hosts of a lab, each with its own Docker engine.

with Lab(3) as lab, LabCluster(lab, data_dir=tmp_path) as cluster:
    cluster.cli(2, "app", "deploy", …)
    cluster.host(1).kill_host()
"""

import json
import os
import signal
import subprocess
from collections import Counter
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import Any
from urllib.parse import quote

import httpx2

from runtime import labels
from tests.lab.host import Host
from tests.lab.lab import Lab
from tests.lab.process import HostProcess
from tests.support.apps import is_up
from tests.support.cluster import NO_WATCH, Cluster, Node
from tests.support.waiting import wait_until

NOT_YET = (httpx2.TransportError,)


class LabNode(Node):
    """A daemon that runs on a host of the lab, and is killed or frozen with it."""

    def __init__(self, host: Host, number: int, name: str, folder: Path, argv: Sequence[str]) -> None:
        super().__init__(number, name, host.address, folder, argv)
        # The default address, which daemons on the same machine could not share.
        self.argv += ["--bind", "0.0.0.0"]
        self.host = host
        self._on_host: HostProcess | None = None

    @property
    def pid(self) -> int:
        assert self._on_host is not None, f"{self.name} was not started"
        return self._on_host.pid

    def is_running(self) -> bool:
        return self._on_host is not None and self._on_host.poll() is None

    def start(self) -> None:
        assert not self.is_running(), f"{self.name} runs already"
        self.forget_earlier_crashes()
        # Forking saves over a second of CPU. Restarts must take their real time, since leases expire meanwhile, and
        # soaks and benchmarks, which run without workers, measure real processes.
        fork = self._on_host is None and "PYTEST_XDIST_WORKER" in os.environ
        self._on_host = self.host.popen(self.argv, NO_WATCH, log=self.log, fork=fork)

    def start_again(self) -> int:
        """Tries to start a second daemon while the first one runs. Returns its exit status."""
        return self.host.popen(self.argv, log=self.log).wait(60)

    def signal(self, number: signal.Signals) -> None:
        if self._on_host is not None:
            self._on_host.signal(number)

    def kill9(self) -> None:
        self.signal(signal.SIGKILL)
        self.sigcont()
        self.wait()

    def wait(self, timeout_s: float = 60.0) -> int:
        assert self._on_host is not None, f"{self.name} was not started"
        return self._on_host.wait(timeout_s)

    # ---- the containers of its engine

    def inspect_all(self, **wanted: str) -> list[dict[str, Any]]:
        """`docker inspect` of this cluster's containers on this host, including stopped ones.

        `wanted`: labels to filter by, such as `app`.
        """
        labels_wanted = [f"{labels.NODE}={self.name}", *(f"hivemind.{key}={value}" for key, value in wanted.items())]
        filters = quote(json.dumps({"label": labels_wanted}))
        found = self.host.engine.call("GET", f"/containers/json?all=true&filters={filters}")
        # A container may be removed after it was listed.
        return [details for container in found if (details := self.inspect(container["Id"]))]

    def inspect(self, engine_id: str) -> dict[str, Any]:
        """`docker inspect`; empty if the container does not exist."""
        status, answer = self.host.engine.request("GET", f"/containers/{engine_id}/json")
        found: dict[str, Any] = json.loads(answer) if status == 200 else {}
        return found


class LabCluster(Cluster):
    """Runs a daemon on each host of `lab`, with the same `options`."""

    def __init__(self, lab: Lab, *, data_dir: Path, options: Sequence[str] = (), **settings: Any) -> None:
        self.lab = lab
        super().__init__(
            data_dir=data_dir,
            addresses=[host.address for host in lab.hosts],
            runtime="docker",
            options=["--docker-host", "unix:///run/docker.sock", *options],
            **settings,
        )

    def make_node(self, number: int, address: str, argv: Sequence[str]) -> Node:
        host = self.lab.host(number)
        return LabNode(host, number, f"node-{number}-{self.name}", self.data_dir, argv)

    def node(self, number: int) -> LabNode:
        node = self.nodes[number - 1]
        assert isinstance(node, LabNode)
        return node

    def number_of(self, node_id: str) -> int:
        return next(node.number for node in self.nodes if node.name == node_id)

    @property
    def numbers(self) -> list[int]:
        return [node.number for node in self.nodes]

    # ---- requests to the API

    def get(self, number: int, path: str, **query: Any) -> dict[str, Any]:
        """The `data` of a GET at a node. Fails an assertion if the request is refused.

        With ``consistent="true"``, it includes what was written through other nodes before.
        """
        with self.client(number, timeout_s=30) as client:
            return _data(client.get(f"/api{path}", params=query))

    def post(self, number: int, path: str, body: dict[str, Any] | None = None) -> dict[str, Any]:
        with self.client(number, timeout_s=120) as client:
            return _data(client.post(f"/api{path}", json=body))

    def delete(self, number: int, path: str) -> dict[str, Any]:
        with self.client(number, timeout_s=30) as client:
            return _data(client.delete(f"/api{path}"))

    def deploy(self, number: int, name: str, replicas: int, **fields: Any) -> list[dict[str, Any]]:
        """Deploys an app with the image `busybox:local`, and returns its containers once they run.

        Without `command` or `args`, the containers sleep.
        """
        # As first process of a container, `sleep` ignores SIGTERM, so a longer grace period would only take time.
        body = {
            "name": name,
            "image": "busybox:local",
            "replicas": replicas,
            "stop_grace_period": "200ms",
            **fields,
        }
        if not {"command", "args"} & fields.keys():
            body["command"] = ["sleep", "3600"]
        self.post(number, "/deploy", body)
        return self.wait_running(number, name, replicas)

    def containers(self, number: int, app: str) -> list[dict[str, Any]]:
        """The app's containers, as listed by node `number`."""
        found: list[dict[str, Any]] = self.get(number, "/containers", app=app, limit=1000)["containers"]
        return found

    def wait_running(
        self, number: int, app: str, replicas: int, *, on: Iterable[int] | None = None, timeout_s: float = 120
    ) -> list[dict[str, Any]]:
        """Waits until the app has exactly `replicas` containers, and all run on one of the nodes `on` (default:
        any)."""
        allowed = {self.node(each).name for each in on or self.numbers}

        def running() -> list[dict[str, Any]] | None:
            found = self.containers(number, app)
            seen.clear()
            seen.extend((each["node_id"], each["status"]) for each in found)
            all_run = all(is_up(each) and each["node_id"] in allowed for each in found)
            return found if all_run and len(found) == replicas else None

        seen: list[tuple[str | None, str]] = []
        what = f"{replicas} running containers of {app} on {sorted(allowed)}"
        try:
            # Compare with None, because the empty list of an app without replicas is a valid result.
            wait_until(lambda: running() is not None, timeout_s, what, errors=NOT_YET)
        except AssertionError as error:
            raise AssertionError(f"{error}; {seen}") from error
        return running() or []

    def leader(self, number: int) -> int:
        """The number of the leader, according to node `number`."""

        def leader_id() -> str | None:
            with self.client(number) as client:
                return client.get("/api/nodes").headers.get("X-Hivemind-Leader")

        return self.number_of(wait_until(leader_id, 30, "a leader", errors=NOT_YET) or "")

    def spread(self, number: int, app: str) -> Counter[int]:
        """The number of the app's containers by node number."""
        found = self.get(number, "/containers", app=app, limit=1000, consistent="true")["containers"]
        return Counter(self.number_of(each["node_id"]) for each in found)

    def wait_status(self, number: int, of: int, status: str, timeout_s: float = 60) -> None:
        """Waits until node `number` reports this status for node `of`."""
        path = f"/nodes/{self.node(of).name}"
        what = f"node {of} {status} as seen by node {number}"
        wait_until(lambda: self.get(number, path)["status"] == status, timeout_s, what, errors=NOT_YET)

    # ---- the engines

    def on_engines(self, app: str) -> Counter[str]:
        """How many containers run for each task of the app, on all engines."""
        return Counter(
            container["Config"]["Labels"][labels.TASK]
            for node in map(self.node, self.numbers)
            for container in node.inspect_all(app=app)
            if container.get("State", {}).get("Running")
        )

    def wait_engines_agree(self, number: int, app: str, replicas: int, timeout_s: float = 120) -> None:
        """Waits until the engines run exactly the containers that node `number` lists, each of them once."""
        self.wait_running(number, app, replicas, timeout_s=timeout_s)

        def agree() -> bool:
            listed = Counter(each["id"] for each in self.containers(number, app))
            return self.on_engines(app) == listed and sum(listed.values()) == replicas

        wait_until(agree, timeout_s, f"engines that run the {replicas} containers of {app} once each", errors=NOT_YET)

    def wait_no_containers(self, app: str, timeout_s: float = 120) -> None:
        """Waits until no node lists a container of the app, and no engine has one, not even a stopped one."""

        def gone() -> bool:
            listed = any(self.containers(number, app) for number in self.numbers)
            return not listed and not any(self.node(number).inspect_all(app=app) for number in self.numbers)

        wait_until(gone, timeout_s, f"the end of the last container of {app}", errors=NOT_YET)

    def wait_nodes_agree(self, app: str) -> None:
        """Waits until all nodes return the same list of the app's containers."""

        def alike() -> bool:
            lists = [self.containers(number, app) for number in self.numbers]
            return all(each == lists[0] for each in lists)

        wait_until(alike, 60, f"the same containers of {app} from every node")

    def cli_json(self, number: int, *arguments: str) -> Any:
        done = self.cli(number, *arguments, "--output", "json")
        assert done.returncode == 0, f"hivemind {' '.join(arguments)}: {done.returncode}: {done.stdout}{done.stderr}"
        return json.loads(done.stdout)

    def restart_host(self, number: int) -> None:
        """Powers a killed host on, and starts its engine and its daemon."""
        node = self.node(number)
        node.host.start_host()
        node.host.start_engine()
        node.start()

    def stop(self) -> None:
        for node in map(self.node, self.numbers):
            if node.host.init_pid() is not None:
                node.host.resume()
        try:
            super().stop()
        except subprocess.TimeoutExpired:
            print(self.log_tails())
            raise


def _data(answer: httpx2.Response) -> dict[str, Any]:
    assert answer.status_code < 300, f"{answer.request.method} {answer.request.url}: {answer.text}"
    data: dict[str, Any] = answer.json()["data"]
    return data


def plan_stored_stack(cluster: LabCluster, number: int, stack: str) -> set[str]:
    """What this node would change if it deployed the stack from the files of its last deploy."""
    with cluster.client(number) as client:
        files = client.get(f"/api/stacks/{stack}/file").raise_for_status().json()["data"]
        read = client.post(f"/api/stacks/{stack}/compose", json=files).raise_for_status().json()["data"]
        body = {"compose": read["compose"], "dry_run": True}
        plan = client.put(f"/api/stacks/{stack}", json=body).raise_for_status().json()["data"]
    return {one["change"] for one in plan["objects"]}
