"""Track whether the administrator restricts the clients of published ports in DOCKER-USER.

On a node that has such restrictions, iptables marks each new connection that they let pass (`overlay.marking_rules`).
The nftables rules (`nft.unmarked_connections`) and the daemon's listeners (`client_admission`) refuse connections
without the mark. A flush deletes the marking rules together with the restrictions, so the ports are closed until both
are back.
"""

import structlog
import trio

log = structlog.get_logger()


class PortRestrictions:
    """The IP versions in which this node's published ports are restricted. The overlay driver reports them.

    Attributes:
        versions: empty until the first report.
        enforced: the versions in which the kernel's nftables rules may require the mark. The nftables driver sets it.
    """

    def __init__(self) -> None:
        self.versions: frozenset[int] = frozenset()
        self.enforced = frozenset({4, 6})
        self._known = trio.Event()
        self._changed = trio.Event()

    def set_versions(self, versions: frozenset[int]) -> None:
        self._known.set()
        if versions != self.versions:
            log.info("port_restrictions", ip_versions=sorted(versions))
            self.versions = versions
            self._changed.set()
            self._changed = trio.Event()

    async def wait_until_known(self) -> None:
        if not self._known.is_set():
            await self._known.wait()

    async def wait_for_change(self) -> None:
        await self._changed.wait()
