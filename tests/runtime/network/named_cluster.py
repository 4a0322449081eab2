"""A cluster of two nodes in the overlay, whose replicas go through their states as a test says."""

from itertools import count

from msgspec.structs import replace

from consensus import commands as c
from consensus.log.feature_levels import LEVEL
from consensus.model.app_spec import STACK_LABEL
from consensus.model.overlay_network import OverlayMode
from consensus.model.task import Health, TaskState, TaskStatus
from tests.consensus.making import Feed, facts, spec

STACK = {"labels": {STACK_LABEL: "default"}}
"""The fields that make an app a service of a stack."""


class NamedCluster(Feed):
    """Replicas run on n1, at 10.244.0.2 and the following addresses."""

    def __init__(self, level=LEVEL):
        super().__init__(level=level)
        for number in (1, 2):
            about = replace(facts(number, feature_level=level), overlay=OverlayMode.VXLAN)
            self.accepted(c.AddNode(f"n{number}", about), c.StartNode(f"n{number}", "b1", about))
        self._hosts = count(2)

    def deploy(self, name, *healths, **fields):
        """Deploys an app with a running replica of each health, and returns their addresses."""
        task_ids = self.accepted(c.DeployApp(spec(name, len(healths), **fields))).task_ids
        return [self.start(task_id, health) for task_id, health in zip(task_ids, healths, strict=True)]

    def start(self, task_id, health=Health.HEALTHY):
        address = f"10.244.0.{next(self._hosts)}"
        self.accepted(c.PlaceTasks([c.Placement(task_id, "n1")]))
        self.report(TaskStatus(state=TaskState.RUNNING, health=health, ip_address=address), task_id)
        return address

    def find(self, address):
        return next(task for task in self.state.tasks.values() if task.status.ip_address == address)

    def change(self, address, **status):
        task = self.find(address)
        self.report(replace(task.status, **status), task.id)

    def retire(self, address):
        """The replica then drains."""
        self.accepted(c.RemoveTasks([self.find(address).id]))

    def add_replica(self, app, health=Health.HEALTHY):
        """Starts a replica in the first slot that has no wanted one, and returns its address."""
        wanted = sum(task.wanted for task in self.tasks(app))
        (task_id,) = self.accepted(c.ScaleApp(app, wanted + 1)).created
        return self.start(task_id, health)

    def get_virtual_ip(self, service):
        return self.state.services[service].virtual_ip
