"""Records the data directories of clusters that were upgraded to 0.9.0, or stopped on the way there.

    .venv/bin/python -m tests.stored.upgrade_logs FOLDER

runs the released daemons, and writes one folder per cluster to FOLDER, with one folder per node in it:

risen_log/       one node whose log starts at level 2, and rises to 5, 8 and 9
risen_snapshot/  one node with a snapshot of level 8, and a rise to 9 in the log after it
unequal_logs/    three killed nodes of 0.8.0: one lacks committed entries, and one has an uncommitted entry
lost_node/       two nodes of 0.9.0 at level 8, and their lost third node, which ran 0.8.0
"""

import json
import sys
import tempfile
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

import httpx2

from tests.stored import PASSWORD, pack_data_dir, unpack_program
from tests.stored.nouns import data_of
from tests.support.apps import deploy
from tests.support.cluster import Cluster, Node
from tests.support.leaders import NOT_YET, catch_up, followers, leader, status, wait_all_voting
from tests.support.released import RELEASES
from tests.support.simulated.network import BLOCK
from tests.support.waiting import wait_until

FOLDER = Path(__file__).with_name("upgrade_logs_0_9")
ANSWERS = "answers.json"
UNCOMMITTED = "uncommitted"
"""The name of the priority class that only the last leader of `unequal_logs` has in its log."""
_SNAPSHOT_ENTRIES = 200
"""The length of the log at which tests/support/small_log_daemon.py takes a snapshot."""


class _Recording(Cluster):
    """A cluster of released daemons, which remembers the paths of the objects that it creates.

    Its nodes have the addresses of a simulated cluster with a seed, so that they find each other in one.
    """

    def __init__(self, scratch: Path, nodes: int, level: int, *, module: str = "hivemind") -> None:
        self._scratch = scratch
        self._paths: list[str] = []
        super().__init__(
            data_dir=scratch / "cluster",
            nodes=nodes,
            addresses=[f"{BLOCK}{number}" for number in range(1, nodes + 1)],
            program=(*self._unpack(level)[:-1], module),
            executed=True,
        )
        self.admin_password = PASSWORD
        (self.data_dir / "admin-password").write_text(PASSWORD)

    def make_node(self, number: int, address: str, argv: Sequence[str]) -> Node:
        return Node(number, f"old-{number}", address, self.data_dir, argv, executed=True)

    def _unpack(self, level: int) -> tuple[str, ...]:
        return unpack_program(self._scratch / RELEASES[level], RELEASES[level])

    def ask(self, number: int, method: str, path: str, body: Any = None) -> Any:
        with self.client(number, timeout_s=60) as client:
            return data_of(client.request(method, f"/api{path}", json=body))

    def create_app(self, number: int, name: str, replicas: int = 1) -> None:
        """Run an app with a volume on node `number`."""
        app = {"name": name, "namespace": "shop", "image": "hivemind/whoami", "replicas": replicas}
        app |= {"node_affinity": f"node.id=old-{number}", "volumes": [{"name": name, "mount_path": "/data"}]}
        deploy(self, number, app)
        self._paths += [f"/apps/{name}?namespace=shop", f"/volumes/{name}?namespace=shop"]

    def create_tenant(self, number: int, name: str) -> None:
        """Create a tenant and a secret, which need level 3. The rise to level 9 gives the tenant an ownership."""
        self.ask(number, "POST", "/tenants", {"id": name, "name": name, "namespaces": [name]})
        self.ask(number, "POST", "/security/secrets/create", {"name": name, "namespace": name, "value": "a secret"})
        self._paths += [f"/security/secrets/{name}/versions?namespace={name}"]

    def upgrade(self, node: Node, level: int) -> None:
        assert node.sigterm() == 0
        self.program = self._unpack(level)
        node.argv[: len(self.program)] = self.program
        node.start()

    def wait_for_level(self, level: int) -> None:
        wait_until(lambda: status(self, 1).get("feature_level") == level, 120, f"level {level}", errors=NOT_YET)
        self.wait_ready([1])

    def read_objects(self, number: int) -> dict[str, Any]:
        return {path: self.ask(number, "GET", path) for path in self._paths}

    def pack(self, folder: Path, answers: dict[str, Any]) -> None:
        """Store the API responses, and each stopped node with the fingerprint that its last program computes."""
        for node in self.nodes:
            assert not node.is_running()
            (folder / node.name).mkdir(parents=True, exist_ok=True)
            pack_data_dir(node.argv[: len(self.program)], node.data_dir, folder / node.name)
        (folder / ANSWERS).write_text(json.dumps(answers, indent=1, ensure_ascii=False) + "\n")


def record_risen_log(scratch: Path, folder: Path) -> None:
    with _Recording(scratch, 1, 2) as cluster:
        # Version 0.2.0 can start no process on a Python without `os.pidfd_open`.
        cluster.create_app(1, "at-2", replicas=0)
        for level in (5, 8, 9):
            cluster.upgrade(cluster.node(1), level)
            cluster.wait_for_level(level)
            cluster.create_app(1, f"at-{level}")
            cluster.create_tenant(1, f"at-{level}")
        answers = cluster.read_objects(1)
        assert cluster.node(1).sigterm() == 0
        cluster.pack(folder, answers)


def record_risen_snapshot(scratch: Path, folder: Path) -> None:
    # This is the released daemon with a lower threshold for snapshots, which keeps the log small.
    with _Recording(scratch, 1, 8, module="tests.support.small_log_daemon") as cluster:
        node = cluster.node(1)
        cluster.create_app(1, "in-snapshot")
        cluster.create_tenant(1, "in-snapshot")
        for number in range(_SNAPSHOT_ENTRIES):
            cluster.ask(1, "PUT", "/config/scheduler.rebalance_settle_s", {"value": number})
        wait_until((node.data_dir / "raft/snapshot").exists, 60, "the snapshot")
        cluster.create_app(1, "at-8")
        cluster.upgrade(node, 9)
        cluster.wait_for_level(9)
        cluster.create_app(1, "at-9")
        answers = cluster.read_objects(1)
        assert node.sigterm() == 0
        cluster.pack(folder, answers)


def record_unequal_logs(scratch: Path, folder: Path) -> None:
    with _Recording(scratch, 3, 8) as cluster:
        wait_all_voting(cluster)
        chief, (behind, follower) = leader(cluster), followers(cluster)
        cluster.create_app(chief.number, "on-three")
        cluster.create_tenant(chief.number, "on-three")
        catch_up(cluster)
        behind.kill9()
        cluster.create_app(chief.number, "on-two")
        answers = cluster.read_objects(chief.number)
        with cluster.client(chief.number, timeout_s=60) as client:
            # Only a leader whose quorum has just confirmed it appends an entry without asking that quorum first.
            data_of(client.post("/api/priority-classes", json={"name": "committed", "value": 1}))
            follower.sigstop()
            answer = client.post("/api/priority-classes", json={"name": UNCOMMITTED, "value": 2})
        assert answer.status_code == httpx2.codes.GATEWAY_TIMEOUT, answer.text
        chief.kill9()
        follower.kill9()
        cluster.pack(folder, answers)


def record_lost_node(scratch: Path, folder: Path) -> None:
    with _Recording(scratch, 3, 8) as cluster:
        *survivors, lost = cluster.nodes
        wait_all_voting(cluster)
        cluster.create_app(1, "before-loss")
        cluster.create_tenant(1, "before-loss")
        catch_up(cluster)
        lost.kill9()
        wait_until(lambda: cluster.ask(1, "GET", f"/nodes/{lost.name}")["status"] == "lost", 120, "the loss")
        for node in survivors:
            cluster.upgrade(node, 9)
            cluster.wait_ready([1, 2])
        cluster.create_app(2, "after-upgrade")
        answers = cluster.read_objects(2)
        for node in survivors:
            assert node.sigterm() == 0
        cluster.pack(folder, answers)


RECORDERS: dict[str, Callable[[Path, Path], None]] = {
    "risen_log": record_risen_log,
    "risen_snapshot": record_risen_snapshot,
    "unequal_logs": record_unequal_logs,
    "lost_node": record_lost_node,
}


def main(folder: Path) -> None:
    for name, record in RECORDERS.items():
        with tempfile.TemporaryDirectory() as scratch:
            record(Path(scratch), folder / name)


if __name__ == "__main__":
    main(Path(sys.argv[1]).resolve())
