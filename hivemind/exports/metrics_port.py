"""Serve Prometheus metrics on a separate port, unauthenticated, if the `metrics.*` settings enable it."""

import os
from collections.abc import Callable, Collection
from functools import partial

import structlog
import trio
from prometheus_client.exposition import CONTENT_TYPE_LATEST

from api.interfaces.exports import ExportStatus
from consensus.model.observability_settings import COLLECTORS, MetricsSettings
from consensus.model.setting import read_settings_section
from consensus.replica.state_machine import StateMachine
from hivemind.exports.reconfiguration import run_with_current_settings
from runtime.registry.http import serve_connection
from runtime.registry.messages import RegistryRequest, RegistryResponse
from runtime.supervision.problems import record_problem

log = structlog.get_logger()

RETRY_S = 10.0
_TEXT = "text/plain; charset=utf-8"


class MetricsServer:
    """Serves this node's metrics on a separate port.

    Args:
        render: returns the given groups of metrics in the Prometheus text format.
        bind: the address to listen on.
    """

    def __init__(self, fsm: StateMachine, render: Callable[[Collection[str]], bytes], *, bind: str) -> None:
        self._fsm = fsm
        self._render = render
        self._host = None if bind == "::" else bind
        self._open: MetricsSettings | None = None
        self._problem = ""
        self._answered = 0

    def status(self) -> ExportStatus:
        if self._open is not None:
            where = f"port {self._open.port}, path {self._open.path}"
            return ExportStatus(name="metrics", state="working", message=where, sent=self._answered)
        if self._get_settings().port:
            return ExportStatus(name="metrics", state="failing", message=self._problem or "the port is not open yet")
        return ExportStatus(name="metrics", state="off")

    async def check_port(self, port: int) -> str:
        """Return why the metrics cannot be served on `port`, or "" if it is free or already serves them."""
        if self._open is not None and self._open.port == port:
            return ""
        try:
            listeners = await trio.open_tcp_listeners(port, host=self._host)
        except OSError as error:
            return _describe_closed_port(port, error)
        for listener in listeners:
            listener.socket.close()
        return ""

    async def run(self) -> None:
        """Serve metrics until cancelled. If another program has the port, keep retrying without failing the daemon."""
        await run_with_current_settings(self._fsm, self._get_settings, self._serve_if_enabled)

    def _get_settings(self) -> MetricsSettings:
        return read_settings_section(self._fsm.state.settings, MetricsSettings)

    async def _serve_if_enabled(self, settings: MetricsSettings) -> None:
        if settings.port:
            try:
                await self._listen(settings)
            finally:
                self._open, self._problem = None, ""

    async def _listen(self, settings: MetricsSettings) -> None:
        while True:
            try:
                listeners = await trio.open_tcp_listeners(settings.port, host=self._host)
            except OSError as error:
                if not self._problem:
                    log.warning("metrics_port_closed", port=settings.port, reason=_describe_error(error))
                self._problem = _describe_closed_port(settings.port, error)
                record_problem("metrics_port_closed", self._problem, again_s=RETRY_S)
                await trio.sleep(RETRY_S)
                continue
            self._open = settings
            await trio.serve_listeners(
                partial(serve_connection, handler=partial(self._handle_request, settings)), listeners
            )

    async def _handle_request(self, settings: MetricsSettings, request: RegistryRequest) -> RegistryResponse:
        if request.path != settings.path:
            return _make_response(404, f"the metrics are at {settings.path}\n".encode(), _TEXT)
        if request.method not in ("GET", "HEAD"):
            return _make_response(405, b"expected GET\n", _TEXT, Allow="GET, HEAD")
        groups = settings.collectors.split(",") if settings.collectors else COLLECTORS
        self._answered += 1
        return _make_response(200, self._render(groups), CONTENT_TYPE_LATEST)


def _describe_error(error: OSError) -> str:
    return os.strerror(error.errno).lower() if error.errno else str(error)


def _describe_closed_port(port: int, error: OSError) -> str:
    return f"port {port} cannot be opened: {_describe_error(error)}"


def _make_response(status: int, body: bytes, content_type: str, **headers: str) -> RegistryResponse:
    headers = {"Content-Type": content_type, "Content-Length": str(len(body)), **headers}
    return RegistryResponse(status=status, headers=headers, body=body)
