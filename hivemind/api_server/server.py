"""The API's server on this node, with or without TLS."""

from __future__ import annotations

from collections.abc import Callable

import trio
from msgspec.structs import replace

from api import deps as api_deps
from api.app import create_app
from api.serve import ServeConfig, serve
from hivemind.api_server.certificate import CertificateFiles
from hivemind.api_server.tls import OwnCertificate, TlsFiles
from hivemind.config import DaemonConfig
from runtime.registry.door import Door
from runtime.supervision.containment import contain
from runtime.supervision.restarts import StartSignal
from runtime.supervision.supervisor import Part

GRACE_S = 6.0
"""How long requests in flight may go on at a stop; with the other steps of a stop, the whole stays under 10 s."""


class ApiServer:
    """Serves from `run` until `shutdown`.

    Args:
        own_certificate: the node's own, by the cluster's CA, for ``--tls auto``; None for all other settings.
        door: the registry on loopback, which asks the API who its users are.
    """

    def __init__(
        self, config: DaemonConfig, deps: api_deps.Deps, own_certificate: OwnCertificate | None, door: Door
    ) -> None:
        self._config = config
        # Before the node takes part in gossip, which must not wait for it.
        self._app = create_app(replace(deps, contain=contain))
        self._own_certificate = own_certificate
        self._door = door
        self._tls: TlsFiles | None = None
        self.shutdown = trio.Event()
        self._running = trio.Lock()

    async def prepare(self) -> list[Part]:
        """Load the files for TLS, and return the parts that follow their changes.

        Raises:
            StartupError: the files cannot be used.
        """
        config, own = self._config, self._own_certificate
        parts = []
        if own is not None:
            await own.ready()
            parts.append(Part("api-certificate", own.run, optional=False))
            files = own.files
        elif config.tls_cert is not None and config.tls_key is not None:
            files = CertificateFiles(config.tls_cert, config.tls_key)
        else:
            return []
        self._tls = TlsFiles(files, config.tls_client_ca)
        await trio.to_thread.run_sync(self._tls.load)
        return [*parts, Part("tls-files", self._tls.run, optional=False)]

    async def run(self, started: Callable[[], None]) -> None:
        """Serve, and call `started` once the port is open. Raises OSError where the address cannot be bound."""
        self._door.answer_user = self._app.answer_registry
        async with self._running:
            await serve(
                self._app,
                bind=[(self._config.bind, self._config.api_port)],
                shutdown=self.shutdown,
                config=ServeConfig(grace_s=GRACE_S),
                tls=None if self._tls is None else self._tls.context,
                task_status=StartSignal(started),
            )

    async def wait_ended(self) -> None:
        """Return when the last request is over, after `shutdown`."""
        async with self._running:
            return
