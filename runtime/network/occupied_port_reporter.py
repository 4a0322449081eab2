"""Report the host ports that other programs hold on this node, so that the scheduler can avoid them.

A published port that cannot be opened is reported at once (`Mesh.taken_for_good`). Ports that no app publishes yet are
found by a periodic scan of /proc/net, so that an app publishing one of them later is placed elsewhere.
"""

from collections.abc import Callable
from functools import partial
from heapq import nsmallest
from pathlib import Path

import structlog
import trio

from consensus.commands import ReportPorts
from consensus.model.node import HostPort, Node
from consensus.model.published_port import PublishedPort
from consensus.replica.background_proposals import retry_until_committed
from consensus.replica.proposer import Proposer
from consensus.replica.state_machine import StateMachine
from runtime.network.host_ports import PROC, list_listening_ports, read_ephemeral_port_range
from runtime.network.mesh import Mesh
from runtime.node.node_record_reporter import NodeRecordReporter

log = structlog.get_logger()

SCAN_INTERVAL_S = 10.0
MAX_PORTS = 256
"""The maximum number of ports in one report, which is limited because every node stores it."""


def ports_in_use(bind: str, proc: Path = PROC) -> frozenset[PublishedPort]:
    """Return the ports that are in use on the address `bind`, including those held by this daemon.

    The kernel's ephemeral ports (ip_local_port_range) are omitted: they are short-lived, and a collision is detected
    when the port is opened. Raises OSError.
    """
    ephemeral = read_ephemeral_port_range(proc)
    return frozenset(
        PublishedPort(number, protocol)
        for protocol in ("tcp", "udp")
        for number in list_listening_ports(bind, protocol, lambda number: number not in ephemeral, proc)
    )


class OccupiedPortReporter:
    """Scans for host ports held by other programs, and reports them to the cluster.

    Attributes:
        foreign_ports: the ports held by other programs, as of the last scan.
    """

    def __init__(
        self,
        node_id: str,
        boot_id: str,
        fsm: StateMachine,
        proposer: Proposer,
        mesh: Mesh,
        *,
        scan: Callable[[], frozenset[PublishedPort]],
        scan_interval_s: float = SCAN_INTERVAL_S,
    ) -> None:
        self._mesh = mesh
        self._scan = scan
        self._scan_interval_s = scan_interval_s
        self.foreign_ports: frozenset[PublishedPort] = frozenset()
        self._inputs: tuple[frozenset[PublishedPort], ...] = ()
        self._report: tuple[HostPort, ...] = ()

        def due(node: Node) -> ReportPorts | None:
            taken = self._list_taken_ports()
            return None if node.taken_ports == taken else self._make_report(taken=taken)

        self._reporter = NodeRecordReporter(
            node_id, boot_id, fsm, proposer, due=due, changed=self._wait_for_change_or_scan
        )
        self._proposer = proposer
        self._make_report = partial(ReportPorts, node_id, boot_id=boot_id)
        self._scanning = trio.Lock()

    async def run(self) -> None:
        """Run until cancelled."""
        await self._rescan()
        await self._reporter.run()

    async def scan_and_report(self) -> None:
        """Scan now, and wait until the result has been committed to the cluster state."""
        await self._rescan()
        await retry_until_committed(self._proposer, self._make_report(taken=self._list_taken_ports()))

    def _list_taken_ports(self) -> tuple[HostPort, ...]:
        inputs = taken, foreign = self._mesh.taken_for_good, self.foreign_ports
        if inputs != self._inputs:
            # Ports that an app publishes come first: they matter most if the report is cut off.
            ports = [*nsmallest(MAX_PORTS, taken), *nsmallest(MAX_PORTS, foreign - taken)][:MAX_PORTS]
            self._inputs, self._report = inputs, tuple(sorted(HostPort(p.host_port, p.protocol) for p in ports))
        return self._report

    async def _wait_for_change_or_scan(self) -> None:
        """Wait until the mesh's set of occupied ports changes, or until the next periodic scan has finished."""
        with trio.move_on_after(self._scan_interval_s):
            await self._mesh.taken_changed()
            return
        await self._rescan()

    async def _rescan(self) -> None:
        # Sockets may be opened and closed during the scan.
        before = self._mesh.list_own_port_numbers()
        try:
            async with self._scanning:
                in_use = await trio.to_thread.run_sync(self._scan)
        except OSError as error:
            log.warning("ports_not_looked_at", reason=str(error))
        else:
            own = {
                protocol: numbers | before[protocol] for protocol, numbers in self._mesh.list_own_port_numbers().items()
            }
            self.foreign_ports = frozenset(port for port in in_use if port.host_port not in own[port.protocol])
