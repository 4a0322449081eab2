"""Runs this node's end of the overlay network, which connects the containers of all nodes."""

from functools import partial
from pathlib import Path

import structlog

from consensus.model.node import NodeStatus
from consensus.model.task import TaskState
from consensus.replica.state_machine import StateMachine
from hivemind.cluster.dead_nodes import DeadNodes
from membership import Membership, MemberState
from runtime.engine.errors import EngineError
from runtime.network.dns.service import DnsService
from runtime.network.nft import connection_resets
from runtime.network.nft.errors import NftError
from runtime.network.nft_driver import NftablesController
from runtime.network.overlay import engine_rule_store, wireguard_keys
from runtime.network.overlay.driver import OverlayController
from runtime.network.overlay.errors import OverlayError
from runtime.network.overlay.prober import Prober
from runtime.node.node_record_reporter import NodeRecordReporter
from runtime.supervision.supervisor import Component

log = structlog.get_logger()


class ContainerNetwork:
    """Starts and removes the overlay network, along with its DNS, probes, status reports and firewall rules.

    Args:
        dead: tracks dead nodes, so that `names` can omit their containers from DNS.
        reporter: reports the state of `overlay` to the cluster.
    """

    def __init__(
        self,
        overlay: OverlayController,
        *,
        names: DnsService,
        dead: DeadNodes,
        prober: Prober,
        reporter: NodeRecordReporter,
        packet_rules: NftablesController,
        data_dir: Path,
    ) -> None:
        self._overlay = overlay
        self._names = names
        self._dead = dead
        self._prober = prober
        self._reporter = reporter
        self._packet_rules = packet_rules
        self._data_dir = data_dir

    def list_components(self) -> list[Component]:
        """Return the network components. Containers can be attached once these have started."""
        return [
            Component("dead-nodes", self._dead.run),
            Component("dns", partial(self._names.run, self._overlay)),
            Component("overlay", self._overlay.run),
            Component("overlay-reports", self._reporter.run),
            Component("overlay-probes", partial(self._prober.run, self._overlay)),
            Component("packet-rules", self._packet_rules.run),
        ]

    async def wait_until_ready_for_task(self, task_id: str) -> None:
        """Wait until the network is ready for the task's containers to start. Raises `NetworkNotReady`.

        Otherwise, after a reboot, a container that started before the overlay would count as serving although other
        nodes could not reach it.
        """
        await self._overlay.wait_for_initial_setup()
        await self._packet_rules.wait_until_task_may_start(task_id)

    async def remove(self) -> None:
        """Tear down the overlay network after this node has left the cluster. Failures are only logged."""
        try:
            await self._names.remove()
            await self._packet_rules.remove()
            await connection_resets.remove_reject_table()
            await self._overlay.remove()
            wireguard_keys.delete_key_pair(self._data_dir)
            engine_rule_store.delete_stored_rules(self._data_dir)
        except (OverlayError, EngineError, NftError, OSError) as error:
            log.warning("overlay_not_removed", reason=str(error))


class OverlayProbeTargets:
    """Selects the nodes and containers that are expected to respond to probes over the overlay network."""

    def __init__(self, fsm: StateMachine, membership: Membership) -> None:
        self._fsm = fsm
        self._membership = membership

    def is_node_expected_to_respond(self, node_id: str) -> bool:
        """Return whether the node is ready, is on the overlay network, and has a live daemon."""
        node, member = self._fsm.state.nodes.get(node_id), self._membership.members.get(node_id)
        ready = node is not None and node.status is NodeStatus.READY and node.overlay is not None
        return ready and member is not None and member.state is MemberState.ALIVE

    def list_container_addresses(self, node_id: str) -> list[str]:
        """Return the addresses of the node's running containers, except any that networks or policies may isolate."""
        state = self._fsm.state
        if state.network_policies:
            return []
        tasks = state.list_node_tasks(node_id)
        isolations = [(state.find_network_isolation(state.resolve_task_spec(task)), task.status) for task in tasks]
        open_ones = [status for isolation, status in isolations if isolation is not None and isolation.admits is None]
        return [each.ip_address for each in open_ones if each.state is TaskState.RUNNING and each.ip_address]
