"""Runs this node's HTTP API server, with or without TLS."""

from collections.abc import AsyncIterable, Callable
from functools import cached_property

import trio
from msgspec.structs import replace

from api import deps as api_deps
from hivemind.api_server.tls import ApiCertificates
from hivemind.config import DaemonConfig
from runtime.network.floating_listeners import FloatingAddressWatcher
from runtime.network.tcp_proxy import listen_tcp
from runtime.preloading import load
from runtime.registry.listener import RegistryListener
from runtime.supervision.error_boundary import report_error
from runtime.supervision.restarts import ReusableTaskStatus
from runtime.supervision.supervisor import Component
lazy from api.app import Api, build_url_matcher, create_app
lazy from api.catalog import get_route_table
lazy from api.dispatch.call import SharedApiServices
lazy from api.http.hypercorn_fixes.connection import TlsSettings
lazy from api.serve import Accept, ServeConfig, serve

GRACE_S = 6.0
"""How long in-flight requests may continue during shutdown. This keeps the whole shutdown under 10 s."""


class ApiServer:
    """The API server. It serves from the call to `run` until `shutdown` is set.

    Args:
        certificates: None if the port does not use TLS.
        door: the image registry's loopback listener, which delegates user requests to the API.
        proxied: connections from this node's reverse proxy, for the API's domain.
        from_runs: connections from the subprocesses that deploy stacks from git.
        floating: the floating IP addresses, on which the API also listens.
    """

    def __init__(
        self,
        config: DaemonConfig,
        deps: api_deps.Deps,
        certificates: ApiCertificates | None,
        door: RegistryListener,
        proxied: AsyncIterable[trio.SocketStream],
        from_runs: AsyncIterable[trio.SocketStream],
        floating: FloatingAddressWatcher,
    ) -> None:
        self._config = config
        if certificates is not None:
            deps = replace(deps, public_key_pin=certificates.public_key_pin)
        self.deps = replace(deps, contain=report_error)
        self._certificates = certificates
        self._door = door
        self._proxied = proxied
        self._from_runs = from_runs
        self._floating = floating
        self.shutdown = trio.Event()
        self._running = trio.Lock()

    @cached_property
    def _app(self) -> Api:
        return create_app(self.deps)

    async def load_app(self) -> SharedApiServices:
        """Import the routes and the HTTP server in a thread, and build the application. Call this before `run`."""
        await load(lambda: (serve, build_url_matcher(get_route_table())))
        return self._app.dispatcher.services

    async def prepare_tls(self) -> list[Component]:
        """Load the TLS files, and return the background components that keep them up to date.

        Raises:
            StartupError: the files cannot be used.
        """
        return [] if self._certificates is None else await self._certificates.load_and_list_components()

    async def run(self, started: Callable[[], None]) -> None:
        """Serve requests, and call `started` once the port is open. Raises OSError if the address cannot be bound."""
        self._door.answer_user = self._app.serve_registry
        tls = (
            None
            if self._certificates is None
            else TlsSettings(context=self._certificates.context, also_plain=self._config.accepts_plain_http)
        )
        async with self._running:
            await serve(
                self._app,
                bind=[(self._config.bind, self._config.api_port)],
                shutdown=self.shutdown,
                config=ServeConfig(grace_s=GRACE_S),
                tls=tls,
                proxied=self._proxied,
                from_runs=self._from_runs,
                accept_more=self._listen_on_floating_ips,
                task_status=ReusableTaskStatus(started),
            )

    async def _listen_on_floating_ips(self, accept: Accept) -> None:
        async def accept_at(address: str) -> None:
            (listener,) = await listen_tcp(address, self._config.api_port)
            await accept(listener)

        bind = self._config.bind
        await self._floating.serve_floating_addresses(("0.0.0.0", "::") if bind == "::" else (bind,), accept_at)

    async def wait_for_requests_to_finish(self) -> None:
        """Wait until the last request has finished after `shutdown`."""
        async with self._running:
            return
