"""Report the published ports that this node cannot open, with their app and the reason, as a node condition."""

import errno
import os
from bisect import bisect_left, insort
from collections.abc import Awaitable, Callable, Iterable

from consensus.model.node import ConditionKind
from consensus.model.published_port import PublishedPort
from runtime.network.port_group_sockets import UnopenablePortSet
from runtime.node.conditions import NodeConditions

MAX_REPORTED_PORTS = 10
"""The maximum number of ports listed. The rest are only counted, because every node stores the message."""
_HINTS = {
    errno.EACCES: "the daemon must be root, or have CAP_NET_BIND_SERVICE, for a port below 1024",
    errno.EMFILE: "raise the daemon's limit on open files: LimitNOFILE or `ulimit -n`",
}


class PortOpenFailureReporter:
    """Keeps the node condition PORT_CLOSED up to date.

    `publisher` returns the name of the app that publishes a port. When a port moves from one app to another, both hold
    it for a moment; therefore "address in use" is only reported from the second failure on. `find_holder` describes the
    container that occupies a port, or returns "".
    """

    def __init__(
        self,
        conditions: NodeConditions,
        publisher: Callable[[PublishedPort], str | None],
        find_holder: Callable[[PublishedPort], Awaitable[str]] | None = None,
    ) -> None:
        self._find_holder = find_holder
        self._conditions = conditions
        self._publisher = publisher
        self._failed_once: set[PublishedPort] = set()
        self._closed: dict[PublishedPort, str] = {}
        self._holders: dict[PublishedPort, str] = {}
        self._in_order: list[PublishedPort] = []
        self._failed_in_groups: dict[tuple[str, str], frozenset[int]] = {}
        self._group_messages: list[str] = []

    def record_failure(self, port: PublishedPort, error: OSError) -> None:
        if port in self._failed_once or error.errno != errno.EADDRINUSE:
            if port not in self._closed:
                insort(self._in_order, port)
            self._closed[port] = self._describe_failure(port, error)
            self._update_node_condition()
        self._failed_once.add(port)

    async def add_port_holder_to_message(self, port: PublishedPort) -> None:
        """Add the container that occupies a port to that port's recorded failure message."""
        message = self._closed.get(port)
        holder = await self._find_holder(port) if message and self._find_holder else ""
        if holder and self._closed.get(port) == message:
            self._holders[port] = holder
        else:
            self._holders.pop(port, None)
        self._update_node_condition()

    def resolved(self, port: PublishedPort) -> None:
        """Clear a port's failure, because it was opened or is no longer published."""
        self._failed_once.discard(port)
        self._holders.pop(port, None)
        if self._closed.pop(port, None) is not None:
            del self._in_order[bisect_left(self._in_order, port)]
            self._update_node_condition()

    def set_group_failures(self, closed: Iterable[UnopenablePortSet]) -> None:
        """Replace the current failures of port groups (large port ranges). Each set becomes one message."""
        before, self._failed_in_groups, self._group_messages = self._failed_in_groups, {}, []
        for ports in closed:
            numbers = ports.numbers
            if ports.errno == errno.EADDRINUSE:
                self._failed_in_groups[ports.place] = numbers | self._failed_in_groups.get(ports.place, frozenset())
                numbers &= before.get(ports.place, frozenset())
            if numbers:
                first = PublishedPort(min(numbers), *ports.place)
                self._group_messages.append(
                    self._describe_failure(first, OSError(ports.errno, ""), more=len(numbers) - 1)
                )
        self._update_node_condition()

    def _describe_failure(self, port: PublishedPort, error: OSError, *, more: int = 0) -> str:
        app = self._publisher(port)
        reason = str(error) if error.errno is None else os.strerror(error.errno).lower()
        others = f" and {more} more" if more else ""
        message = f"port {port}{f' of {app}' if app else ''}{others} cannot be opened: {reason}"
        hint = _HINTS.get(error.errno or 0)
        return f"{message} ({hint})" if hint else message

    def _update_node_condition(self) -> None:
        messages = list(self._group_messages)
        for port in self._in_order[:MAX_REPORTED_PORTS]:
            messages.append(self._closed[port] + (f" by {self._holders[port]}" if port in self._holders else ""))
        if not messages:
            self._conditions.clear(ConditionKind.PORT_CLOSED)
            return
        omitted = len(self._group_messages) + len(self._closed) - MAX_REPORTED_PORTS
        rest = [f"{omitted} more"] if omitted > 0 else []
        self._conditions.set(ConditionKind.PORT_CLOSED, "; ".join([*messages[:MAX_REPORTED_PORTS], *rest]))
