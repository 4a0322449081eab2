"""Detects that the machine's IP address has changed, for example after a new DHCP lease.

Gossip, the overlay network, the API's certificate and the container engine all receive the address at startup, so the
daemon restarts to change it. Containers keep running. The daemon never abandons an address that is still on an
interface, with one exception: it switches back to its original address when that returns. It may have moved to a backup
link during a long outage.
"""

from collections.abc import Callable
from ipaddress import ip_address

import structlog
import trio

from consensus.clock import read_system_time_s
from consensus.replica.state_machine import StateMachine
from hivemind.config import DaemonConfig
from hivemind.system.advertise_address import LOOPBACK, find_interface_with_address, own_address
from runtime.supervision.problems import record_problem

log = structlog.get_logger()

POLL_S = 2.0
SETTLE_S = 10.0
"""How long a new address must be stable before it is used. An interface restart or lease renewal is shorter."""
_EXPIRED = "its certificate has expired by this machine's clock, so the daemon cannot restart with a new address"


class AddressChangeWatcher:
    """Watches the advertised address, and restarts the daemon when a new address replaces it.

    Args:
        original: the address that this process advertised before its first restart.
        restart: requests a restart of the daemon.
        is_expired: returns whether the node's certificate has expired at the given time.
    """

    def __init__(
        self,
        config: DaemonConfig,
        fsm: StateMachine,
        original: str,
        restart: Callable[[], None],
        is_expired: Callable[[float], bool],
    ) -> None:
        self._config = config
        self._fsm = fsm
        self._original = original
        self._restart = restart
        self._is_expired = is_expired
        self._was_local = find_interface_with_address(config.advertise) is not None
        """Whether the advertised address was on a local interface at startup. Always false behind NAT."""

    async def run(self) -> None:
        """Poll for a new address until cancelled. Return immediately if the address is set explicitly."""
        candidate, since_s = None, 0.0
        while self._config.is_address_automatic:
            await trio.sleep(POLL_S)
            found, now_s = self._find_new_address(), trio.current_time()
            if found != candidate:
                candidate, since_s = found, now_s
            elif found is not None and now_s >= since_s + SETTLE_S:
                # A starting daemon knows only the machine's time, and exits if its certificate seems expired.
                if self._is_expired(read_system_time_s()):
                    log.error("daemon_not_restarted", reason=_EXPIRED)
                    record_problem("daemon_not_restarted", _EXPIRED)
                else:
                    log.info("address_replaced", old=self._config.advertise, new=found, action="restarting the daemon")
                    self._restart()
                since_s = now_s

    def explain_lost_address(self) -> str:
        """Return advice for the operator if the machine has lost the advertised address, or else ""."""
        address = self._config.advertise
        if not self._was_local or find_interface_with_address(address) is not None:
            return ""
        if self._config.is_address_automatic and self._is_expired(read_system_time_s()):
            advice = f"Check its clock: {_EXPIRED}"
        elif self._config.is_address_automatic:
            advice = "Check its network; the daemon switches to a new address automatically"
        else:
            advice = "Restore that address, or correct the settings `advertise` and `bind` and restart the daemon"
        return f"its machine no longer has the address {address}. {advice}"

    def _find_new_address(self) -> str | None:
        current, found, state = self._config.advertise, own_address(self._config.bind), self._fsm.state
        # Without a lease, an interface may be left with a link-local or a floating address.
        if found in (current, LOOPBACK) or ip_address(found).is_link_local or found in state.addresses:
            return None
        if current == LOOPBACK:
            # The network came up long after the daemon. That matters only if there are members on other machines.
            is_replaced = len(state.nodes) > 1 and any(
                not ip_address(node.facts.address).is_loopback for node in state.nodes.values()
            )
        else:
            is_replaced = found == self._original or find_interface_with_address(current) is None
        return found if is_replaced else None
