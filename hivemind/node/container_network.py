"""This node's part in the overlay, the network of the containers of all nodes."""

from __future__ import annotations

from functools import partial
from pathlib import Path

import structlog

from consensus.model.node import NodeStatus
from consensus.model.task import TaskState
from consensus.replica.state_machine import StateMachine
from hivemind.cluster.dead_nodes import DeadNodes
from membership import Membership, MemberState
from runtime.engine.errors import EngineError
from runtime.network.dns.service import NameService
from runtime.network.nft import resets
from runtime.network.nft.driver import PacketRules
from runtime.network.nft.errors import NftError
from runtime.network.overlay import keys, rule_store
from runtime.network.overlay.driver import Overlay
from runtime.network.overlay.errors import OverlayError
from runtime.network.overlay.prober import Prober
from runtime.node.reporter import NodeReporter
from runtime.supervision.supervisor import Part

log = structlog.get_logger()


class ContainerNetwork:
    """Starts and removes the overlay with what depends on it: names, probes, reports and packet rules.

    Args:
        dead: is read by `names`, which leave out the containers of dead nodes.
        reporter: tells the cluster about the state of `overlay`.
    """

    def __init__(
        self,
        overlay: Overlay,
        *,
        names: NameService,
        dead: DeadNodes,
        prober: Prober,
        reporter: NodeReporter,
        packet_rules: PacketRules,
        data_dir: Path,
    ) -> None:
        self._overlay = overlay
        self._names = names
        self._dead = dead
        self._prober = prober
        self._reporter = reporter
        self._packet_rules = packet_rules
        self._data_dir = data_dir

    def list_parts(self) -> list[Part]:
        """Return the parts. When they have started, containers can be attached."""
        return [
            Part("dead-nodes", self._dead.run),
            Part("dns", partial(self._names.run, self._overlay)),
            Part("overlay", self._overlay.run),
            Part("overlay-reports", self._reporter.run),
            Part("overlay-probes", partial(self._prober.run, self._overlay)),
            Part("packet-rules", self._packet_rules.run),
        ]

    async def admit(self, task_id: str) -> None:
        """Return when the task's containers may start. Raises NetworkNotReady.

        After a reboot, a container that started before the overlay would count as serving, out of other nodes' reach.
        """
        await self._overlay.wait_set_up()
        await self._packet_rules.admit(task_id)

    async def remove(self) -> None:
        """For a node that is no longer in the cluster. What cannot be removed is logged."""
        try:
            await self._names.remove()
            await self._packet_rules.remove()
            await resets.remove_rules()
            await self._overlay.remove()
            keys.forget(self._data_dir)
            rule_store.forget(self._data_dir)
        except (OverlayError, EngineError, NftError, OSError) as error:
            log.warning("overlay_not_removed", reason=str(error))


class ProbeTargets:
    """Says which nodes, and which of their containers, must answer probes through the overlay."""

    def __init__(self, fsm: StateMachine, membership: Membership) -> None:
        self._fsm = fsm
        self._membership = membership

    def must_answer(self, node_id: str) -> bool:
        """Whether the node is ready, takes part in the overlay, and its daemon is alive."""
        node, member = self._fsm.state.nodes.get(node_id), self._membership.members.get(node_id)
        ready = node is not None and node.status is NodeStatus.READY and node.overlay is not None
        return ready and member is not None and member.state is MemberState.ALIVE

    def containers_of(self, node_id: str) -> list[str]:
        """The addresses of the node's running containers, without those that networks or policies may close."""
        state = self._fsm.state
        if state.network_policies:
            return []
        tasks = state.list_node_tasks(node_id)
        isolations = [(state.find_isolation(state.resolve_spec(task)), task.status) for task in tasks]
        open_ones = [status for isolation, status in isolations if isolation is not None and isolation.admits is None]
        return [each.ip_address for each in open_ones if each.state is TaskState.RUNNING and each.ip_address]
