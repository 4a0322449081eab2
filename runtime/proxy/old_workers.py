"""Limits the old HAProxy workers that reloads leave running.

HAProxy cannot hand a connection to another process, so an old worker lives until its last connection ends. HAProxy's
own limits are based on age and reload count, and would close a WebSocket just because other apps changed. The limits
here are based on the number of remaining workers, and on whether each connection's route or its access rules (guards)
have changed.
"""

import os
import signal
from collections.abc import Set
from contextlib import suppress
from pathlib import Path

import structlog
import trio

from runtime.proxy.config import OLD_GUARDS_S
from runtime.proxy.haproxy import Haproxy, ProxyError
from runtime.proxy.worker_queries import count_streams, list_streams, read_loaded_access_rules
from runtime.supervision.problems import end_problem, record_problem

log = structlog.get_logger()

MAX_OLD_WORKERS = 64
"""Limited because each old worker keeps a copy of its configuration in memory."""
POLL_S = 60.0
"""How often the workers' access rules are compared with the current rules."""


def find_outdated_targets(loaded: Set[str], current: Set[str]) -> set[str]:
    """Return the targets in `loaded` that were removed or lack an access rule of `current`.

    Both arguments are values of `Config.guards`.
    """
    removed = {line for line in loaded - current if "=" not in line}
    return removed | ({line.partition("=")[0] for line in current - loaded} & loaded)


class OldWorkers:
    """Terminates excess old workers, and closes connections whose route was removed or has new access rules.

    Args:
        folder: the directory of the configuration files.
    """

    def __init__(self, haproxy: Haproxy, folder: Path) -> None:
        self._haproxy = haproxy
        self._folder = folder
        self._guards: Set[str] | None = None
        self._outdated_at_s: dict[tuple[int, str], float] = {}
        """When each (worker, target) pair was first found to be outdated."""

    def record_access_rules(self, guards: Set[str]) -> None:
        """Record the routes and access rules (`Config.guards`) of the most recently loaded configuration.

        `guards` is empty if HAProxy was told to stop.
        """
        self._guards = guards

    async def terminate_excess_workers(self) -> None:
        """Terminate old workers above the limit, starting with those that have the fewest open streams.

        Raises ProxyError, OSError.
        """
        processes = await self._haproxy.processes()
        oldest_first = () if processes is None else processes.workers[:0:-1]
        if len(oldest_first) <= MAX_OLD_WORKERS:
            return
        streams = {each: (await count_streams(self._haproxy, each)).total() for each in oldest_first}
        for worker in sorted(streams, key=streams.__getitem__)[:-MAX_OLD_WORKERS]:
            if streams[worker]:
                log.warning("proxy_connections_cut", count=streams[worker], reason="too many old processes")
            with suppress(ProcessLookupError):
                os.kill(worker, signal.SIGTERM)

    async def run(self) -> None:
        """Run until cancelled."""
        while True:
            await trio.sleep(POLL_S)
            try:
                await self._close_outdated_connections()
            except ProxyError as error:
                log.warning("proxy_silent", reason=str(error))
                record_problem("proxy_silent", str(error), again_s=POLL_S)
            else:
                end_problem("proxy_silent")

    async def _close_outdated_connections(self) -> None:
        if self._guards is None or (processes := await self._haproxy.processes()) is None:
            return
        now_s, found = trio.current_time(), dict[tuple[int, str], float]()
        # Once HAProxy was told to stop, its newest worker is an old one, too.
        for worker in processes.workers[bool(self._guards) :]:
            outdated = find_outdated_targets(
                await read_loaded_access_rules(self._haproxy, worker, self._folder), self._guards
            )
            streams = await list_streams(self._haproxy, worker) if outdated else {}
            for target in outdated.intersection(streams.values()):
                since_s = found[worker, target] = self._outdated_at_s.get((worker, target), now_s)
                # The change may be up to one poll interval older, and the next poll would be too late.
                if now_s - since_s + 2 * POLL_S >= OLD_GUARDS_S:
                    own = [stream for stream, each in streams.items() if each == target]
                    log.info("proxy_connections_cut", count=len(own), reason=f"{target} is gone or has another guard")
                    # Old workers refuse commands about whole servers.
                    for stream in own:
                        await self._haproxy.ask(f"@!{worker} shutdown session {stream}")
        self._outdated_at_s = found
