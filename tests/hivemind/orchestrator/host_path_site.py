"""A cluster of the leader's planners, and nodes that report host paths and start containers at once."""

from typing import Any

from consensus import commands as c
from consensus.log.feature_levels import HOST_PATH_HOMES
from consensus.model.alert import AlertKind
from consensus.model.deployment import Change
from consensus.model.host_path_home import PathKind
from consensus.model.mounts import BindMount, normalize_path
from consensus.model.node import NodeStatus
from consensus.store import secondary_indexes
from hivemind.orchestrator.nodes import rescheduling
from tests.consensus.making import running, spec
from tests.hivemind.orchestrator.test_first_starts import Cluster


class Site(Cluster):
    """Three nodes on which every path exists. `kinds` has the contents of those that are not empty, by (node, path)."""

    def __init__(self, **settings: Any) -> None:
        super().__init__(**settings)
        self.kinds: dict[tuple[str, str], PathKind] = {}

    def report_paths(self, *node_ids: str) -> None:
        state = self.state
        paths = {
            *state.list_terms(secondary_indexes.SPECS_BY_HOST_PATH),
            *state.list_terms(secondary_indexes.VOLUMES_BY_PATH),
        }
        for node in (state.nodes[each] for each in node_ids or sorted(state.nodes)):
            kinds = {path: self.kinds.get((node.id, path), "empty") for path in map(normalize_path, paths)}
            kinds = kinds if state.feature_level >= HOST_PATH_HOMES else {}
            if node.status is NodeStatus.READY and (node.host_paths.keys(), node.path_kinds) != (paths, kinds):
                self.accepted(c.ReportPaths(node.id, node.boot_id, dict.fromkeys(paths, True), kinds))

    def run(self, *commands: c.AnyCommand, after_s: float = 0.0) -> None:
        """Apply the commands, and let the cluster work until nothing changes."""
        self.accepted(*commands)
        for _ in range(20):
            before = self.fsm.index
            self.report_paths()
            self.accepted(*rescheduling.plan(self.state, 1000.0 + self.fsm.index + after_s))
            self.settle()
            for task in list(self.state.tasks.values()):
                if task.node_id and not task.serving and self.state.nodes[task.node_id].status is NodeStatus.READY:
                    self.report(running(), task.id)
            if self.fsm.index == before:
                return
        raise AssertionError("the cluster does not settle")

    def start_on(self, node_id: str, *commands: c.AnyCommand) -> None:
        """Apply the commands while only one node accepts tasks, as before the others joined."""
        others = sorted(self.state.nodes.keys() - {node_id})
        self.run(*(c.SetMaintenance(each, enable=True) for each in others), *commands)
        self.run(*(c.SetMaintenance(each, enable=False) for each in others))

    def lose(self, node_id: str) -> None:
        self.run(c.SetNodeStatus(node_id, status=NodeStatus.LOST, expected=NodeStatus.READY))

    def bring_back(self, node_id: str) -> None:
        node = self.state.nodes[node_id]
        self.run(c.StartNode(node_id, boot_id=node.boot_id, facts=node.facts))

    def nodes_of(self, name: str) -> list[str | None]:
        return sorted((task.node_id for task in self.tasks(name) if task.wanted), key=str)

    def reason(self, name: str) -> str:
        (task,) = (task for task in self.tasks(name) if task.node_id is None)
        return task.placement_message

    def list_alerts(self) -> list[str]:
        return [alert.message for alert in self.state.list_alerts(AlertKind.HOST_PATH_SPLIT)]


def bind(*paths: str) -> list[BindMount]:
    """Return the mounts of paths such as ``/media`` and ``/media:ro``."""
    return [
        BindMount(host_path=path.removesuffix(":ro"), mount_path=f"/m{i}", read_only=path.endswith(":ro"))
        for i, path in enumerate(paths)
    ]


def deploy(name: str, *paths: str, replicas: int = 1, **fields: Any) -> c.DeployApp:
    return c.DeployApp(spec(name, replicas, binds=bind(*paths), **fields))


def update(name: str, image: str = "new") -> c.CreateDeployment:
    return c.CreateDeployment(name, Change(image=image), None, execute=True)
