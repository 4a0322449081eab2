"""Tests seeded random histories of services with host paths, against a model in which each node has its own disk."""

import random

import pytest

from consensus import commands as c
from consensus.model.backup_selection import paths_overlap
from consensus.model.node import NodeStatus
from tests.consensus.making import facts
from tests.hivemind.orchestrator.host_path_site import Site, deploy, update

PATHS = ("/media", "/media/films", "/media/music", "/srv/db")
NAMES = ("a", "b", "c", "d")


class History:
    """Each running writer writes a file after each step.

    Attributes:
        files: the (directory, node, writer) of each file.
        abandoned: the nodes whose files a failover or a removal may have left behind.
        was_split: whether a service has mounted a parent of directories that were written on different nodes.
    """

    def __init__(self, seed: int) -> None:
        self.rng, self.site = random.Random(seed), Site()
        self.mounts: dict[str, str] = {}
        self.files: set[tuple[str, str, str]] = set()
        self.abandoned: set[str] = set()
        self.checked: set[str] = set()
        self.joined = 3
        self.was_split = False

    def step(self) -> None:
        site, rng = self.site, self.rng
        name, node = rng.choice(NAMES), site.state.nodes[rng.choice(sorted(site.state.nodes))]
        all_ready = all(each.status is NodeStatus.READY for each in site.state.nodes.values())
        match rng.choice(("app",) * 6 + ("join", "maintenance", "drain", "lose", "fail over", "remove")):
            case "app" if name not in site.state.apps:
                self.mounts[name] = rng.choice(PATHS) + rng.choice(("", "", ":ro"))
                site.run(deploy(name, self.mounts[name], cpu=0.2))
            case "app" if not site.state.apps[name].rollout:
                changes = (
                    update(name, f"v{site.fsm.index}"),
                    c.RestartApp(name),
                    c.DeleteApp(name),
                    c.ScaleApp(name, 0),
                    c.ScaleApp(name, 1),
                )
                site.run(rng.choice(changes))
            case "join":
                self.joined += 1
                new, about = f"n{self.joined}", facts(self.joined)
                site.run(c.AddNode(new, about), c.StartNode(new, boot_id=f"{new}-1", facts=about))
            case "maintenance" | "drain" as kind:
                site.run(c.SetMaintenance(node.id, enable=not node.maintenance, drain=kind == "drain"))
            case "lose" | "fail over" if node.status is NodeStatus.LOST:
                site.bring_back(node.id)
            case "lose" | "fail over" as kind if all_ready:
                site.lose(node.id)
                if kind == "fail over":
                    self.abandoned.add(node.id)
                    site.run(after_s=1e4)
            case "remove" if all_ready and len(site.state.nodes) > 2:
                self.abandoned.add(node.id)
                site.run(c.RemoveNode(node.id, force=True))

    def check_and_write(self) -> None:
        """Check what each new container sees, and then let the writers write."""
        state = self.site.state
        running = [each for each in state.tasks.values() if each.wanted and each.node_id and each.app in state.apps]
        for task in running:
            path = self.mounts[task.app].removesuffix(":ro")
            files = [each for each in self.files if paths_overlap(each[0], path) and each[1] not in self.abandoned]
            nodes = {each[1] for each in files}
            self.was_split |= len(nodes) > 1
            if task.id not in self.checked and nodes and task.node_id not in nodes:
                assert self.site.list_alerts(), f"{task.id} silently runs without the files of {path}"
                is_split = any(
                    home.other_nodes and paths_overlap(home.path, path) for home in state.host_path_homes.values()
                )
                assert is_split
                assert self.abandoned or self.was_split, f"{task.id} has left the files of {path}"
        self.checked |= {task.id for task in running}
        for task in running:
            if not self.mounts[task.app].endswith(":ro"):
                self.files.add((self.mounts[task.app], str(task.node_id), task.app))
                self.site.kinds[str(task.node_id), self.mounts[task.app]] = "files"

    def follow_advice(self) -> None:
        """Collect all files on one node. Every app must then run there, without an alert about a path in use."""
        site = self.site
        node_id = min(each.id for each in site.state.nodes.values() if each.status is NodeStatus.READY)
        names = sorted(site.state.apps)
        site.run(c.SetMaintenance(node_id, enable=False), *map(c.StopApp, names))
        site.run(*(c.MoveHostPath(path, node_id) for path in PATHS), *(c.ScaleApp(name, 1) for name in names))
        assert [site.nodes_of(name) for name in names] == [[node_id]] * len(names)
        assert not site.list_alerts()


def run_history(seed: int) -> None:
    history = History(seed)
    for _ in range(25):
        history.step()
        history.check_and_write()
    history.follow_advice()


@pytest.mark.parametrize("seed", range(40))
def test_no_service_is_silently_separated_from_its_files(seed: int) -> None:
    run_history(seed)


@pytest.mark.soak
def test_no_service_is_separated_from_its_files_in_many_random_histories() -> None:
    for seed in range(40, 1000):
        print(f"seed {seed}")
        run_history(seed)
