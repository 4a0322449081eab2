"""A cluster of three nodes with pools, in which the tests play the leader and the nodes."""

from typing import Any

from consensus import commands
from consensus.commands.volume_group import GroupPlan
from consensus.model.node import NodeStatus
from consensus.model.volume import Volume
from consensus.model.volume_copies import CopyName, copy_id, make_unique_engine_name
from consensus.model.volume_group import Promotion, StoragePoolReport, VolumeGroup, VolumePolicy
from consensus.outcomes import Refusal
from runtime.volumes.inventory import build_retained_copy_report
from runtime.volumes.mirrors.services import MirrorStatus
from tests.api.conftest import NOW_S, World


class CopyWorld(World):
    async def start(self, nodes: int = 3, **of_cluster: Any) -> CopyWorld:
        await self.found(**of_cluster)
        for number in range(1, nodes + 1):
            if number > 1:
                await self.add_node(f"node-{number}")
            await self.do(commands.ReportPool(StoragePoolReport(node_id=f"node-{number}", kind="file")))
        return self

    async def do(self, command: Any) -> None:
        outcome = await self.propose(command)
        assert not isinstance(outcome, Refusal), outcome

    async def fill(self, key: str, **policy: Any) -> None:
        """Create a volume with data on node-1. `key` is a name, or ``namespace/name``."""
        namespace = key.rpartition("/")[0] or "default"
        volume = Volume(name=key, namespace=namespace, node_id="node-1", created_at_s=NOW_S)
        await self.do(commands.CreateVolume(volume, policy=VolumePolicy(volume=key, **policy) if policy else None))
        await self.do(commands.ReportCopies("node-1", present=(self.choose_copy_name(key),)))

    def choose_copy_name(self, key: str) -> CopyName:
        return CopyName(key, self.fsm.state.live_copies[f"{key}@node-1"].engine_name)

    async def copy(self, *keys: str, mirrors: tuple[str, ...] = ("node-2",), unfenced: str = "", **policy: Any) -> None:
        """Create a group, whose mirrors are current and one second behind."""
        for key in keys:
            await self.fill(key, copies=len(mirrors) + 1, **policy)
        await self.do(commands.ArrangeGroups("node-1", {}, (GroupPlan(keys, mirrors, unfenced),)))
        group = self.find_group(keys[0])
        await self.do(commands.ReportFence(group.id, group.epoch))
        for node_id in mirrors:
            await self.do(commands.ReportMirror(group.id, group.epoch, node_id))
            self.set_round(keys[0], node_id, 1.0)

    def find_group(self, key: str) -> VolumeGroup:
        return self.fsm.state.volume_groups[self.fsm.state.group_by_volume[key]]

    def set_round(self, key: str, node_id: str, age_s: float, *, epoch: int | None = None) -> None:
        group = self.find_group(key)
        status = MirrorStatus(round="r", epoch=epoch or group.epoch, data_at_s=NOW_S - age_s, age_s=age_s)
        self.volumes.rounds[node_id] = (self.volumes.rounds.get(node_id) or {}) | dict.fromkeys(
            group.keys.values(), status
        )

    async def lose(self, node_id: str) -> None:
        await self.do(commands.SetNodeStatus(node_id=node_id, expected=NodeStatus.READY, status=NodeStatus.LOST))

    async def delay_failover(self, key: str, problem: str) -> None:
        group = self.find_group(key)
        await self.do(commands.BeginFailover(group.id, group.epoch))
        failover = self.find_group(key).failover
        assert failover is not None
        await self.do(commands.DelayFailover(group.id, failover.id, failover.ordered, problem))

    async def finish_failover(self, key: str, node_id: str, **fields: Any) -> None:
        group = self.find_group(key)
        assert group.failover is not None
        names = {name: make_unique_engine_name("c1", node_id, name, "promoted", pooled=True) for name in group.keys}
        promotion = Promotion(former=group.writer, node_id=node_id, data_at_s=NOW_S - 1, lag_s=1.0, most_lost_s=11.0)
        await self.do(
            commands.FinishFailover(group.id, group.failover.id, group.failover.ordered, names, promotion, **fields)
        )

    async def fail_over_and_return(self, *keys: str) -> list[str]:
        """Fail the groups of volumes over to node-2, and return the ids of the copies that node-1 reports when back."""
        names = [self.choose_copy_name(key) for key in keys]
        await self.lose("node-1")
        for key in keys:
            await self.delay_failover(key, "")
            await self.finish_failover(key, "node-2", snapshots={key: "round"})
        await self.do(commands.SetNodeStatus(node_id="node-1", expected=NodeStatus.LOST, status=NodeStatus.READY))
        copies = [self.fsm.state.kept_copies[copy_id(name.engine_name)] for name in names]
        await self.do(
            commands.ReportCopies(
                "node-1", found=tuple(build_retained_copy_report(copy, copy.reason) for copy in copies)
            )
        )
        return [copy.id for copy in copies]


def mount(*names: str) -> list[dict[str, str]]:
    return [{"name": name, "mount_path": f"/{name}"} for name in names]
