"""The servers of a running proxy, and the commands that change them without a reload. Pure.

A replica that leaves gets no more requests, and those that it has are finished. Its server is deleted when it has no
connection any more. Source: management manual of HAProxy 2.6, §9.3.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping

from runtime.proxy import holding
from runtime.proxy.config import Server

_SOCKET = "unix@"
Servers = Mapping[str, Mapping[str, Server]]
"""By target and replica."""


def _changed(name: str, now: Server, server: Server) -> Iterator[str]:
    """A container that was restarted may have another address."""
    if now.address != server.address:
        address, _, port = server.address.rpartition(":")
        yield f"set server {name} addr {address} port {port}"
    if now.weight != server.weight:
        yield f"set server {name} weight {server.weight}"


class LiveServers:
    """Tracks the servers of a running HAProxy, which change without a reload.

    Attributes:
        present: the servers that take requests.
        left: those that take no more and still exist.
        handed_over: the targets whose routes go to other apps with the next reload. The driver sets it.
    """

    def __init__(self, present: Servers) -> None:
        self.present: dict[str, dict[str, Server]] = {target: dict(servers) for target, servers in present.items()}
        self.left: dict[str, dict[str, Server]] = {target: {} for target in present}
        self.handed_over: set[str] = set()

    def needs_reload(self, wanted: Servers) -> bool:
        """Whether a server must change in a way that no command makes. Ask before `changes`."""
        return any(
            (now := known.get(replica)) is not None and not _can_change(now, server)
            for target, servers in wanted.items()
            if servers != self.present.get(target)
            for known in (self.present.get(target, {}), self.left.get(target, {}))
            for replica, server in servers.items()
        )

    def is_awaiting_replica(self, target: str) -> bool:
        """Whether the target has no replica, and holds its requests."""
        return self.is_held(target) and len(self.present[target]) == 1

    def is_held(self, target: str) -> bool:
        server = self.present.get(target, {}).get(holding.SERVER)
        return server is not None and server.weight > 0

    def list_changed(self, wanted: Servers) -> list[str]:
        """The known targets of `wanted` whose servers differ. Ask before `changes`."""
        return [target for target, servers in wanted.items() if servers != self.present.get(target, servers)]

    def changes(self, wanted: Servers, targets: Iterable[str] | None = None) -> Iterator[str]:
        """The commands that make the servers of known targets as `wanted`, but for what `needs_reload` is about.

        With `targets`, which must be known, the others stay as they are.
        """
        for target in self.present if targets is None else targets:
            servers, present, left = wanted.get(target, {}), self.present[target], self.left[target]
            if servers == present:
                continue
            # Servers lose their weight last, so that the backend can serve between any two commands.
            for replica, server in sorted(servers.items(), key=lambda item: item[1].weight == 0):
                name, known = f"{target}/{replica}", present.get(replica) or left.get(replica)
                if known is not None and not _can_change(known, server):
                    continue
                if replica in present:
                    yield from _changed(name, present[replica], server)
                elif replica in left:
                    yield from _changed(name, left.pop(replica), server)
                    yield f"set server {name} state ready"
                elif replica == holding.SERVER:
                    continue  # It comes and goes with its rules, in a reload.
                else:
                    yield f"add server {name} {server.arguments}"
                    yield f"enable server {name}"
                present[replica] = server
            for replica in sorted(present.keys() - servers.keys() - {holding.SERVER}):
                left[replica] = present.pop(replica)
                yield f"set server {target}/{replica} state maint"

    def deletions(self) -> Iterator[tuple[str, str, str]]:
        """Target, replica and command for each server that could be deleted now."""
        for target, left in self.left.items():
            for replica in sorted(left) if left else ():
                yield target, replica, f"del server {target}/{replica}"


def has_relays(servers: Mapping[str, Server]) -> bool:
    """Whether the daemon leads to any of the servers."""
    return any(server.address.startswith(_SOCKET) for name, server in servers.items() if name != holding.SERVER)


def _can_change(now: Server, server: Server) -> bool:
    """Whether commands exist for all differences. There is none for sockets."""
    same_address = now.address == server.address
    return now.options == server.options and (same_address or _SOCKET not in now.address + server.address)
