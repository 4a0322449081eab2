"""The daemon components that manage floating IP addresses on LANs."""

from collections.abc import Awaitable, Callable

import trio

from consensus import clock
from hivemind.cluster.orchestrator_deps import RaftViewAdapter
from hivemind.node.core import NodeCore
from hivemind.observability import systemd_notify
from hivemind.orchestrator.alerts.floating_address_alerts import FloatingAddressMonitor
from runtime.addresses.cleanup import get_address_state_folder
from runtime.addresses.holder import AddressHolder, Proxy
from runtime.supervision.error_boundary import catch_and_report
from runtime.supervision.supervisor import Component


class FloatingAddressComponents:
    def __init__(self, core: NodeCore, proxy: Proxy, caught_up: Callable[[], Awaitable[None]]) -> None:
        self._core = core

        async def catch_up() -> None:
            """Wait for the local state to catch up. If no leader responds in time, continue with the local state."""
            with trio.move_on_after(core.config.leader_wait_s):
                await caught_up()

        folder = get_address_state_folder(core.identity.cluster_id, core.node_id)
        self.holder = AddressHolder(core.nodes, core.fsm, folder, proxy, catch_up)
        self._watch = FloatingAddressMonitor(
            core.fsm, core.leader_proposer, RaftViewAdapter(core.raft), core.nodes, clock.now_s
        )

    def list_components(self) -> list[Component]:
        return [Component("addresses", self.holder.run), Component("address-alerts", self._watch.run)]

    async def hand_over_if_machine_stops(self) -> None:
        """Hand the floating addresses over to other nodes if the machine is shutting down.

        If only the daemon is restarting, the addresses stay on this node.
        """
        if not self.holder.is_in_election:
            return
        with catch_and_report("floating addresses"):
            if await systemd_notify.is_machine_stopping():
                await self.holder.hand_over_all_addresses()
            else:
                self.holder.keep_addresses_through_restart(self._core.config.restart_grace_s)
