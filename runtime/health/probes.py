"""Run a single health probe or lifecycle action: a command, an HTTP or gRPC request, or a TCP connection."""

import os
from collections.abc import Callable, Mapping
from functools import cached_property

import httpx2
import trio
from msgspec import Struct
lazy import httpcore2

from consensus.encoding.expansion_limits import TooLarge, limit_document_expansion
from consensus.model.secret_references import EXPANSION_LIMIT_NAME, expand_references
from runtime.engine.base import Engine
from runtime.engine.env_file import read_env_file
from runtime.engine.errors import ContainerNotFound, ContainerNotRunning, EngineError, EngineUnavailable
from runtime.health import grpc_health
from runtime.health.probe_plan import CommandTarget, GrpcTarget, HttpTarget, ResolvedLifecycleAction, Target, TcpTarget
from runtime.preloading import load
from runtime.request_errors import REQUEST_ERRORS

_MESSAGE_BYTES = 512
_CONNECT_PAUSE_S = 0.2
_HOST_REJECTIONS = (400, 403, 421)
"""The statuses for an unknown `Host`: 400 in Django, Flask and ASP.NET, 403 in Rails and Vite, and 421 in RFC 9110."""


class ProbeResult(Struct, frozen=True):
    """The result of one probe.

    `message` is the reason for a failure, or "" for a pass. `unsent` means that the request was never sent, because no
    connection could be made. `host` is the entry of `HttpTarget.hosts` with which an HTTP probe has passed.
    """

    message: str = ""
    unsent: bool = False
    host: str = ""

    @property
    def passed(self) -> bool:
        return not self.message


class ProbeRunner:
    """Runs individual probes against this node's containers, with a new connection for each."""

    def __init__(self, engine: Engine) -> None:
        self._engine = engine

    @cached_property
    def _client(self) -> httpx2.AsyncClient:
        return _make_http_client()

    @cached_property
    def _http2_client(self) -> httpx2.AsyncClient:
        return _make_http_client(http2=True)

    async def probe(self, target: Target, *, timeout_s: float) -> ProbeResult | None:
        """Run one probe. Returns None if the container is not running or the engine does not respond."""
        match target:
            case CommandTarget():
                return await self._run_command_probe(target, timeout_s, _get_output_tail)
            case TcpTarget(address, port) | HttpTarget(address=address, port=port) | GrpcTarget(address, port, _) if (
                address is None or port is None
            ):
                return ProbeResult(f"the container has no {'address' if address is None else 'port to probe'}")
            case _:
                if not isinstance(target, TcpTarget):
                    # httpx2 imports it on first use, which must not count against the timeout.
                    await load(lambda: httpcore2)
                with trio.move_on_after(timeout_s):
                    match target:
                        case HttpTarget():
                            return await self._run_http_probe(target)
                        case GrpcTarget():
                            return await self._run_grpc_probe(target)
                        case TcpTarget():
                            return await _tcp(target)
                return ProbeResult(f"no response within {timeout_s:g} s")

    async def run(self, action: ResolvedLifecycleAction, *, awaits_server: bool = False) -> ProbeResult | None:
        """Run a lifecycle action once and return its result.

        Return None if the container is not running or the engine does not respond.

        If a command fails, the message has only its last output line.

        With `awaits_server`, an HTTP request is retried until it can connect, because the container has only just
        started.
        """
        target = action.target
        if isinstance(target, CommandTarget):
            return await self._run_command_probe(target, action.timeout_s, _last_line)
        deadline_s = trio.current_time() + action.timeout_s
        while True:
            result = await self.probe(target, timeout_s=max(0.0, deadline_s - trio.current_time()))
            retry_at_s = trio.current_time() + _CONNECT_PAUSE_S
            if result is None or not (result.unsent and awaits_server) or retry_at_s >= deadline_s:
                return result
            await trio.sleep_until(retry_at_s)

    async def _run_command_probe(
        self, target: CommandTarget, timeout_s: float, shown: Callable[[bytes], bytes]
    ) -> ProbeResult | None:
        if isinstance(secrets := await _read_secrets(target.secrets_file), ProbeResult):
            return secrets
        try:
            with limit_document_expansion(EXPANSION_LIMIT_NAME):
                command = tuple(expand_references(word, secrets) for word in target.command)
        except TooLarge as error:
            return ProbeResult(f"the check has {error}")
        try:
            result = await self._engine.exec(target.engine_id, command, timeout_s=timeout_s)
        except TimeoutError:
            return ProbeResult(f"not finished within {timeout_s:g} s")
        except ContainerNotRunning, ContainerNotFound, EngineUnavailable:
            return None
        except EngineError as error:
            return ProbeResult(_mask_secrets(str(error).encode(), secrets).decode())
        if result.exit_code == 0:
            return ProbeResult()
        output = shown(_mask_secrets(result.output, secrets)).decode(errors="replace").strip()
        return ProbeResult(f"exit code {result.exit_code}: {output}" if output else f"exit code {result.exit_code}")

    async def _run_http_probe(self, target: HttpTarget) -> ProbeResult:
        if isinstance(secrets := await _read_secrets(target.secrets_file), ProbeResult):
            return secrets
        try:
            with limit_document_expansion(EXPANSION_LIMIT_NAME):
                url = (
                    f"{target.scheme}://{_format_url_host(target.address)}:{target.port}"
                    f"{expand_references(target.path, secrets)}"
                )
                headers = {name: expand_references(value, secrets) for name, value in target.headers.items()}
        except TooLarge as error:
            return ProbeResult(f"the check has {error}")
        if odd := [name for name, value in headers.items() if not (name + value).isascii()]:
            # Earlier versions have stored such headers.
            return ProbeResult(f"GET {target.path}: the header {odd[0]} cannot be sent, because it is not ASCII")
        rejections = []
        for host in target.hosts:
            sent = headers | ({"Host": host} if host else {})
            try:
                # Only the status counts, so the body is not read.
                async with self._client.stream("GET", url, headers=sent) as answer:
                    status = answer.status_code
            except REQUEST_ERRORS as error:
                unsent = isinstance(error, httpx2.ConnectError)
                reason = _mask_secrets(str(error).encode(), secrets).decode() or type(error).__name__
                return ProbeResult(f"GET {target.path}: {reason}", unsent)
            if any(low <= status <= high for low, high in target.statuses):
                return ProbeResult(host=host)
            failure = f"GET {target.path}: status {status}"
            if status not in _HOST_REJECTIONS:
                return ProbeResult(failure)
            rejections.append(failure)
        return ProbeResult("; ".join(filter(None, (rejections[0], target.host_advice))))

    async def _run_grpc_probe(self, target: GrpcTarget) -> ProbeResult:
        url = f"http://{_format_url_host(target.address)}:{target.port}{grpc_health.PATH}"
        content = grpc_health.encode_request(target.service)
        try:
            answer = await self._http2_client.post(url, content=content, headers=grpc_health.HEADERS)
        except httpx2.HTTPError as error:
            return ProbeResult(f"gRPC: {error or type(error).__name__}")
        problem = grpc_health.explain_not_serving(answer.status_code, answer.headers, answer.content)
        return ProbeResult(f"gRPC: {problem}" if problem else "")


def _make_http_client(*, http2: bool = False) -> httpx2.AsyncClient:
    return httpx2.AsyncClient(
        timeout=None,
        trust_env=False,
        # Probes check only that the container responds, so any certificate will do.
        verify=False,
        limits=httpx2.Limits(max_connections=None, max_keepalive_connections=0),
        http1=not http2,
        http2=http2,
    )


def _format_url_host(address: str | None) -> str:
    return f"[{address}]" if ":" in str(address) else str(address)


def _get_output_tail(output: bytes) -> bytes:
    return output[-_MESSAGE_BYTES:]


def _last_line(output: bytes) -> bytes:
    return output.rstrip().rpartition(b"\n")[2][-_MESSAGE_BYTES:]


async def _tcp(target: TcpTarget) -> ProbeResult:
    assert target.address is not None
    assert target.port is not None
    try:
        stream = await trio.open_tcp_stream(target.address, target.port)
    except OSError as error:
        return ProbeResult(f"port {target.port}: {_describe_os_error(error)}")
    await stream.aclose()
    return ProbeResult()


def _describe_os_error(error: BaseException) -> str:
    """Return the OS error message, unwrapping the exception group that trio uses for multiple addresses."""
    cause = error.__cause__ or error
    while isinstance(cause, BaseExceptionGroup):
        cause = cause.exceptions[0]
    number = getattr(cause, "errno", None)
    return str(cause) if number is None else os.strerror(number).lower()


async def _read_secrets(file: str) -> dict[str, str] | ProbeResult:
    """Read the secret values that a probe references, or return a failed `ProbeResult` if that is impossible."""
    try:
        return await trio.to_thread.run_sync(read_env_file, file) if file else {}
    except OSError as error:
        return ProbeResult(f"its secret variables cannot be read: {error}")


def _mask_secrets(output: bytes, secrets: Mapping[str, str]) -> bytes:
    """Mask the secret values in `output`, because a probe's result is stored in the cluster state."""
    for value in sorted(filter(None, secrets.values()), key=len, reverse=True):
        output = output.replace(value.encode(), b"***")
    return output
