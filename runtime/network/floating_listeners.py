"""Lets a server that is bound to specific addresses also listen on the floating IP addresses.

Every node listens on them at all times, so the node that takes over an address responds immediately, even without a
quorum.
"""

import ipaddress
from collections.abc import Awaitable, Callable, Collection
from functools import partial

import structlog
import trio

from consensus.replica.state_machine import StateMachine, WrittenRows
from consensus.store.state import State
from runtime.backoff import Backoff
from runtime.supervision.problems import record_problem
from runtime.supervision.workers import KeyedTaskSet

log = structlog.get_logger()

_MAX_PAUSE_S = 30.0


def list_unbound_addresses(state: State, listening: Collection[str]) -> tuple[str, ...]:
    """Return the floating addresses that are not covered by sockets bound to the addresses in `listening`.

    ``0.0.0.0`` and ``::`` each cover one IP version. A server that listens only on loopback stays private, so the
    result is then empty.
    """
    if not state.addresses:
        return ()
    own = [ipaddress.ip_address(each) for each in listening]
    if all(each.is_loopback for each in own):
        return ()
    versions = {each.version for each in own if each.is_unspecified}
    return tuple(sorted(key for key in state.addresses if ipaddress.ip_address(key).version not in versions))


class FloatingAddressWatcher:
    """Wakes tasks when the table of floating addresses changes, but not on other log entries."""

    def __init__(self, fsm: StateMachine) -> None:
        self._fsm = fsm
        self._seen = fsm.state.addresses
        self._changed = trio.Event()
        fsm.add_write_listener(self._wake_if_changed)

    def _wake_if_changed(self, _: WrittenRows | None) -> None:
        if self._fsm.state.addresses is not self._seen:
            self._seen = self._fsm.state.addresses
            self._changed.set()
            self._changed = trio.Event()

    def get_next_change_event(self) -> trio.Event:
        """Return an event that is set at the next change."""
        return self._changed

    async def serve_floating_addresses(
        self, listening: Collection[str], serve: Callable[[str], Awaitable[None]]
    ) -> None:
        """Keep `serve(address)` running for each floating address that the sockets in `listening` do not cover.

        Runs until cancelled.

        If `serve` raises OSError, for example because another program has the port, the error is logged and the call is
        retried.
        """
        async with trio.open_nursery() as nursery:
            workers = KeyedTaskSet(nursery)
            while True:
                changed, wanted = self.get_next_change_event(), list_unbound_addresses(self._fsm.state, listening)
                workers.update(
                    {each: (f"address {each}", partial(_serve_with_retries, each, serve)) for each in wanted}
                )
                await changed.wait()


async def _serve_with_retries(address: str, serve: Callable[[str], Awaitable[None]]) -> None:
    backoff, reason = Backoff(first_s=0.5, last_s=_MAX_PAUSE_S), ""
    while True:
        try:
            await serve(address)
        except OSError as error:
            if reason != str(error):
                reason = str(error)
                log.warning("floating_port_not_open", address=address, reason=reason)
            record_problem("floating_port_not_open", reason, subject=address, again_s=_MAX_PAUSE_S)
        await trio.sleep(backoff.next_delay_s())
