"""Tracks a running HAProxy's servers, and generates the commands that change them without a reload.

A removed replica gets no new requests, and finishes those in progress. Its server is deleted once it has no
connections. This module does no I/O. Source: management manual of HAProxy 2.6, §9.3.
"""

from collections.abc import Iterable, Iterator, Mapping

from runtime.proxy import request_holding
from runtime.proxy.config import Server

_SOCKET = "unix@"
Servers = Mapping[str, Mapping[str, Server]]
"""HAProxy servers, by route target (a route with its replicas) and then by replica."""


def _make_server_update_commands(name: str, now: Server, server: Server) -> Iterator[str]:
    """Yield the commands that update a server's address and weight. A restart may change a container's address."""
    if now.address != server.address:
        address, _, port = server.address.rpartition(":")
        yield f"set server {name} addr {address} port {port}"
    if now.weight != server.weight:
        yield f"set server {name} weight {server.weight}"


class LiveServers:
    """Tracks the servers of a running HAProxy, which change without a reload.

    Attributes:
        present: the servers that accept requests.
        left: the servers that accept no new requests but have not been deleted yet.
        handed_over: the targets whose routes move to other apps at the next reload. Set by the proxy driver.
    """

    def __init__(self, present: Servers) -> None:
        self.present: dict[str, dict[str, Server]] = {target: dict(servers) for target, servers in present.items()}
        self.left: dict[str, dict[str, Server]] = {target: {} for target in present}
        self.handed_over: set[str] = set()

    def needs_reload(self, wanted: Servers) -> bool:
        """Return whether any server needs a change that no runtime command supports.

        Call before `make_sync_commands`.
        """
        return any(
            (now := known.get(replica)) is not None and not _can_change_without_reload(now, server)
            for target, servers in wanted.items()
            if servers != self.present.get(target)
            for known in (self.present.get(target, {}), self.left.get(target, {}))
            for replica, server in servers.items()
        )

    def is_awaiting_replica(self, target: str) -> bool:
        """Return whether the target has no replica and is holding its requests."""
        return self.is_held(target) and len(self.present[target]) == 1

    def is_held(self, target: str) -> bool:
        server = self.present.get(target, {}).get(request_holding.SERVER)
        return server is not None and server.weight > 0

    def list_changed_targets(self, wanted: Servers) -> list[str]:
        """Return the known targets whose servers differ from those in `wanted`. Call before `make_sync_commands`."""
        return [target for target, servers in wanted.items() if servers != self.present.get(target, servers)]

    def make_sync_commands(self, wanted: Servers, targets: Iterable[str] | None = None) -> Iterator[str]:
        """Yield the commands that bring the servers of known targets to the desired state `wanted`.

        Changes that need a reload are skipped. If `targets` is given, only those targets are changed, and they must all
        be known.
        """
        for target in self.present if targets is None else targets:
            servers, present, left = wanted.get(target, {}), self.present[target], self.left[target]
            if servers == present:
                continue
            # Set weights to 0 last, so that the backend can serve requests between any two commands.
            for replica, server in sorted(servers.items(), key=lambda item: item[1].weight == 0):
                name, known = f"{target}/{replica}", present.get(replica) or left.get(replica)
                if known is not None and not _can_change_without_reload(known, server):
                    continue
                if replica in present:
                    yield from _make_server_update_commands(name, present[replica], server)
                elif replica in left:
                    yield from _make_server_update_commands(name, left.pop(replica), server)
                    yield f"set server {name} state ready"
                elif replica == request_holding.SERVER:
                    continue  # The backup server is added and removed with its rules, by a reload.
                else:
                    yield f"add server {name} {server.server_line_arguments}"
                    yield f"enable server {name}"
                present[replica] = server
            for replica in sorted(present.keys() - servers.keys() - {request_holding.SERVER}):
                left[replica] = present.pop(replica)
                yield f"set server {target}/{replica} state maint"

    def deletions(self) -> Iterator[tuple[str, str, str]]:
        """Yield the target, replica and delete command for each server that no longer accepts requests."""
        for target, left in self.left.items():
            for replica in sorted(left) if left else ():
                yield target, replica, f"del server {target}/{replica}"


def has_relayed_servers(servers: Mapping[str, Server]) -> bool:
    """Return whether any of the servers is reached through a relay socket of the daemon."""
    return any(server.address.startswith(_SOCKET) for name, server in servers.items() if name != request_holding.SERVER)


def _can_change_without_reload(now: Server, server: Server) -> bool:
    """Return whether runtime commands can turn `now` into `server`. Unix socket addresses cannot be changed."""
    same_address = now.address == server.address
    return now.options == server.options and (same_address or _SOCKET not in now.address + server.address)
