"""Queries individual HAProxy workers about their connections. A worker that has just exited reports none.

All functions raise ProxyError if HAProxy does not respond. Source: management manual of HAProxy 2.6, §9.1 and §9.3.
"""

import re
from collections import Counter
from pathlib import Path

import trio

from runtime.proxy.config import GUARDS, TUNNELS
from runtime.proxy.durable_responses import parse_target_name
from runtime.proxy.haproxy import Haproxy

_SERVERS = 4
"""The `show stat` object type that selects servers."""
_IN_USE = re.compile(r"^[^#,\n]+,([^,\n]+),[0-9]*,[0-9]*,([1-9][0-9]*),", re.MULTILINE)
"""The first columns of `show stat`, which all versions keep: pxname, svname, qcur, qmax and scur."""
_TUNNELS = re.compile(r" key=(\S+) .* conn_cur=([0-9]+)")
_STREAM = re.compile(r"^(0x[0-9a-f]+): .* be=(\S+) ", re.MULTILINE)
_PATTERN = re.compile(r"^0x[0-9a-f]+ (\S+)$", re.MULTILINE)


async def count_streams(haproxy: Haproxy, worker: int) -> Counter[str]:
    """Return the number of open requests and WebSockets, by replica. Idle replicas are left out."""
    answer = await haproxy.ask(f"@!{worker} show stat -1 {_SERVERS} -1")
    streams = Counter[str]()
    for replica, count in await trio.to_thread.run_sync(_IN_USE.findall, answer):
        streams[replica] += int(count)
    return streams


async def count_requests(haproxy: Haproxy, worker: int) -> Counter[str]:
    """Return the number of open requests, excluding WebSockets, by replica. Replicas with none are omitted."""
    streams = await count_streams(haproxy, worker)
    if not streams:
        return streams
    # Read tunnels after streams, so that a WebSocket that closes in between cannot hide a request.
    answer = await haproxy.ask(f"@!{worker} show table {TUNNELS}")
    return streams - Counter({replica: int(count) for replica, count in _TUNNELS.findall(answer)})


async def list_streams(haproxy: Haproxy, worker: int) -> dict[str, str]:
    """Return the route target of each open request and WebSocket, keyed by its ID for `shutdown session`."""
    answer = await haproxy.ask(f"@!{worker} show sess")
    return await trio.to_thread.run_sync(
        lambda: {key: parse_target_name(name) for key, name in _STREAM.findall(answer)}
    )


async def read_loaded_access_rules(haproxy: Haproxy, worker: int, folder: Path) -> frozenset[str]:
    """Return the access rules (`Config.guards`) of the configuration that the worker has loaded."""
    answer = await haproxy.ask(f"@!{worker} show acl {folder}/{GUARDS}")
    return frozenset(await trio.to_thread.run_sync(_PATTERN.findall, answer))
