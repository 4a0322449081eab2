"""Closes the WebSockets and other open requests of users who have lost access to a login-protected route.

HAProxy checks a login only at the start of a request. It records each open request in a stick table, which this module
compares with the current group members and revoked tokens. Source: management manual of HAProxy 2.6, §9.3.
"""

import re
import time
from collections.abc import Mapping

import structlog
import trio

from consensus.model.http_route import HttpRoute
from runtime.proxy.durable_responses import parse_target_name
from runtime.proxy.haproxy import Haproxy, ProxyError
from runtime.proxy.login_rules import NO_LOGINS, STREAMS, RouteLoginData

log = structlog.get_logger()

POLL_S = 10.0
_ENTRY = re.compile(r"key=([^|\s]+)\|([^|\s]+)\|(\S+) use=[1-9]")
_STREAM = re.compile(r"^(0x[0-9a-f]+): proto=\S+ src=(\S+) fe=\S+ be=(\S+)", re.MULTILINE)


class RevokedLoginStreamCloser:
    """Checks the open requests of all workers every `POLL_S` seconds, while any route requires a login."""

    def __init__(self, haproxy: Haproxy) -> None:
        self._haproxy = haproxy
        self._routes: Mapping[str, HttpRoute] = {}
        self._logins = NO_LOGINS
        self._needed = trio.Event()

    def set_protected_routes(self, routes: Mapping[str, HttpRoute], logins: RouteLoginData) -> None:
        """Record the login-protected routes, by target name, and who currently has access."""
        self._routes, self._logins = routes, logins
        if routes:
            self._needed.set()

    async def run(self) -> None:
        """Run until cancelled."""
        while True:
            if not self._routes:
                self._needed = trio.Event()
                await self._needed.wait()
            await trio.sleep(POLL_S)
            try:
                processes = await self._haproxy.processes()
                for worker in () if processes is None else processes.workers:
                    await self._close_revoked_streams(worker)
            except ProxyError as error:
                log.warning("proxy_silent", reason=str(error))

    async def _close_revoked_streams(self, worker: int) -> None:
        table, now_s = await self._haproxy.ask(f"@!{worker} show table {STREAMS}"), time.time()
        ended = {
            (client, target)
            for client, target, session in _ENTRY.findall(table)
            if target in self._routes and not self._logins.is_session_allowed(self._routes[target], session, now_s)
        }
        if not ended:
            return
        listed = _STREAM.findall(await self._haproxy.ask(f"@!{worker} show sess"))
        streams = [stream for stream, client, backend in listed if (client, parse_target_name(backend)) in ended]
        for stream in streams:
            await self._haproxy.ask(f"@!{worker} shutdown session {stream}")
        if streams:
            log.info("proxy_connections_cut", count=len(streams), reason="their logins have ended")
