"""The API's server on this node, with or without TLS."""

from __future__ import annotations

from collections.abc import AsyncIterable, Callable

import trio
from msgspec.structs import replace

from api import deps as api_deps
from api.app import create_app
from api.http.hypercorn_fixes.connection import Tls
from api.serve import Accept, ServeConfig, serve
from hivemind.api_server.tls import ApiCertificates
from hivemind.config import DaemonConfig
from runtime.addresses.listeners import AddressChanges
from runtime.network.tcp_port import listen_tcp
from runtime.registry.door import Door
from runtime.supervision.containment import contain
from runtime.supervision.restarts import StartSignal
from runtime.supervision.supervisor import Part

GRACE_S = 6.0
"""How long requests in flight may go on at a stop; with the other steps of a stop, the whole stays under 10 s."""


class ApiServer:
    """Serves from `run` until `shutdown`.

    Args:
        certificates: None if the port speaks no TLS.
        door: the registry on loopback, which asks the API who its users are.
        proxied: the connections of this node's proxy, for the domain of the API.
        from_runs: the connections of the processes that deploy stacks from git.
        floating: the floating addresses, at which the API answers, too.
    """

    def __init__(
        self,
        config: DaemonConfig,
        deps: api_deps.Deps,
        certificates: ApiCertificates | None,
        door: Door,
        proxied: AsyncIterable[trio.SocketStream],
        from_runs: AsyncIterable[trio.SocketStream],
        floating: AddressChanges,
    ) -> None:
        self._config = config
        if certificates is not None:
            deps = replace(deps, public_key_pin=certificates.public_key_pin)
        # Before the node takes part in gossip, which must not wait for it.
        self._app = create_app(replace(deps, contain=contain))
        self.services = self._app.dispatcher.services
        self._certificates = certificates
        self._door = door
        self._proxied = proxied
        self._from_runs = from_runs
        self._floating = floating
        self._tls = None if certificates is None else Tls(context=certificates.context, also_plain=config.answers_plain)
        self.shutdown = trio.Event()
        self._running = trio.Lock()

    async def prepare(self) -> list[Part]:
        """Load the files for TLS, and return the parts that follow their changes.

        Raises:
            StartupError: the files cannot be used.
        """
        return [] if self._certificates is None else await self._certificates.prepare()

    async def run(self, started: Callable[[], None]) -> None:
        """Serve, and call `started` once the port is open. Raises OSError where the address cannot be bound."""
        self._door.answer_user = self._app.serve_registry
        async with self._running:
            await serve(
                self._app,
                bind=[(self._config.bind, self._config.api_port)],
                shutdown=self.shutdown,
                config=ServeConfig(grace_s=GRACE_S),
                tls=self._tls,
                proxied=self._proxied,
                from_runs=self._from_runs,
                accept_more=self._accept_at_floating,
                task_status=StartSignal(started),
            )

    async def _accept_at_floating(self, accept: Accept) -> None:
        async def accept_at(address: str) -> None:
            (listener,) = await listen_tcp(address, self._config.api_port)
            await accept(listener)

        bind = self._config.bind
        await self._floating.serve_uncovered(("0.0.0.0", "::") if bind == "::" else (bind,), accept_at)

    async def wait_ended(self) -> None:
        """Return when the last request is over, after `shutdown`."""
        async with self._running:
            return
