"""A cluster of up to 254 real daemons on this machine, for benchmarks.

    with Crowd(data_dir=folder, nodes=5, capacity=50) as crowd:
        measure(crowd.running)
        crowd.grow(50)
        measure(crowd.running)

The daemons are forked from processes that have imported Hivemind, so each starts in a fraction of the usual time.
"""

import os
from collections.abc import Sequence
from functools import partial
from pathlib import Path
from typing import Any

import httpx2

from tests.support.cluster import PEER_PORT, PROGRAM, Cluster, Node
from tests.support.waiting import wait_until

WAVE = 8
"""How many daemons start at a time. More would starve the running ones, whose peers would then suspect them."""
_TIMEOUT_S = 180.0
_LEARNER_NICENESS = 10


def _lower_priority(pid: int) -> None:
    """Let the voters, which are in the first wave, go before this daemon.

    On machines of their own, they would not share a core with all learners. With a hundredth of it, no leader lasts.
    """
    os.setpriority(os.PRIO_PROCESS, pid, _LEARNER_NICENESS)
    # Each daemon has its own session, and a kernel with autogroups shares the CPU by session first.
    if (autogroup := Path(f"/proc/{pid}/autogroup")).exists():
        wait_until(partial(autogroup.write_text, str(_LEARNER_NICENESS)), 5, "a priority", errors=(BlockingIOError,))


class Crowd(Cluster):
    """Starts `nodes` daemons, and has addresses for `capacity`.

    Only the founder is asked whether nodes are ready: the answers of all nodes would cost more than their start.

    Attributes:
        token: the admin's token, which all nodes accept. Passwords cost each node a slow hash.
    """

    def __init__(
        self,
        *,
        data_dir: Path,
        nodes: int,
        capacity: int = 0,
        options: Sequence[str] = (),
        program: Sequence[str] = PROGRAM,
    ) -> None:
        super().__init__(data_dir=data_dir, nodes=max(nodes, capacity), options=options, program=program)
        self.token = ""
        self.running: list[Node] = []
        self._first_size = nodes
        self._token_file = data_dir / "join-token"

    def form(self) -> None:
        founder = self.node(1)
        founder.argv += ["--admin-password-file", str(self._password_file)]
        founder.start()
        self.wait_ready([1])
        self.running.append(founder)
        login = {"username": "admin", "password": self.admin_password}
        self.token = self.call(founder, "POST", "/api/auth/login", login)["token"]
        self._token_file.touch(mode=0o600)
        self._token_file.write_text(self.call(founder, "GET", "/api/cluster/token")["token"])
        self.grow(self._first_size)

    def grow(self, nodes: int) -> None:
        """Start daemons until there are `nodes`, and wait until all are ready and serve the API."""
        while wave := self.nodes[len(self.running) : min(nodes, len(self.running) + WAVE)]:
            for node in wave:
                node.argv += ["--join", f"{self.node(1).address}:{PEER_PORT}", "--token-file", str(self._token_file)]
                node.start()
                if node.number > WAVE + 1:
                    _lower_priority(node.pid)
            self.running += wave
            for node in wave:
                self._wait_serving(node)
            wait_until(lambda: not self.find_unready(), _TIMEOUT_S, f"{len(self.running)} nodes ready", poll_s=0.3)

    def find_unready(self) -> set[str]:
        """The names of the started nodes that the founder does not list as ready."""
        listed = self.call(self.node(1), "GET", "/api/nodes?limit=1000")["nodes"]
        return {node.name for node in self.running} - {node["id"] for node in listed if node["status"] == "ready"}

    def find_leader(self) -> Node:
        """Wait until the founder knows a leader, and return it."""
        name = wait_until(lambda: self.call(self.node(1), "GET", "/api/cluster")["leader"], _TIMEOUT_S, "a leader")
        return next(node for node in self.running if node.name == name)

    def call(self, node: Node, method: str, path: str, body: object = None) -> Any:
        """Send a request as the admin, and return the answer's `data`. Raises RuntimeError if it is refused."""
        headers = {"Authorization": f"Bearer {self.token}"} if self.token else {}
        with httpx2.Client(headers=headers, timeout=_TIMEOUT_S, trust_env=False, verify=False) as client:
            answer = client.request(method, node.url + path, json=body)
        if not answer.is_success:
            raise RuntimeError(f"{method} {path} at {node.name}: {answer.status_code} {answer.text[:500]}")
        return answer.json()["data"]

    def log_tails(self, lines: int = 30) -> str:
        """The last lines of the founder's log, and of the daemons that have ended."""
        shown = [node for node in self.nodes if node.number == 1 or (node in self.running and not node.is_running())]
        return "\n".join(f"==> {node.log} <==\n{node.log_tail(lines)}" for node in shown)

    def stop(self) -> None:
        """Kill all daemons. In an orderly stop, each would wait for a quorum that has stopped, too."""
        for node in self.nodes:
            if node.is_running():
                node.kill9()
        super().stop()

    def _wait_serving(self, node: Node) -> None:
        def serves() -> bool:
            if not node.is_running():
                raise ChildProcessError(f"{node.name} ended: {node.log_tail()}")
            return bool(self.call(node, "GET", "/api/cluster")["leader"])

        errors = (httpx2.TransportError, RuntimeError)
        wait_until(serves, _TIMEOUT_S, f"{node.name} serves the API", errors=errors, poll_s=0.3)
