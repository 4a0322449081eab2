"""The entry point of the sandboxed worker that deploys a Git checkout.

It reads a `DeployRequest` from standard input. Its output becomes the log of the pipeline run.
"""

import os
import resource
import sys
from collections.abc import Awaitable, Callable, Coroutine
from pathlib import Path
from typing import Any

import click
import msgspec
from msgspec import Struct
from msgspec.structs import replace

from hivemind.client import ApiError, Client, ClientError, ServerUnreachable, Token
from hivemind.client._async.requests import AsyncRequests
from hivemind.client.answers import RETRYABLE
from hivemind.client.plain import PlainClient, finished
from hivemind.deploying.errors import DeployError, ImageNotBuilt, SyncBlocked
from hivemind.git_deploy_worker import sandbox
from hivemind.git_deploy_worker.checkout_confinement import HOME
from hivemind.git_deploy_worker.deploy_by_format import deploy_checkout_and_wait
from hivemind.system.exception_groups import first_error
from hivemind.system.interruptible import run_interruptible
from hivemind.terminal.control_escaping import escape_control_sequences
from hivemind.terminal.notes_and_exit_codes import ExitCode, suppress_repeated_warnings
from runtime.pipelines.deploy_process_protocol import (
    BLOCKED_EXIT_CODE,
    BUILD_EXIT_CODE,
    REASON_PREFIX,
    RETRY_EXIT_CODE,
    DeployRequest,
)

_MEMORY_BYTES = 4 * 1024**3


class LoopbackConnection(Struct, frozen=True):
    """A `Connection` over loopback to the API of the daemon that started this process."""

    port: int
    token: str
    namespace: str | None
    output: str = "table"

    def with_namespace(self, namespace: str | None) -> LoopbackConnection:
        return replace(self, namespace=namespace)

    def ask[T](self, work: Callable[[AsyncRequests], Coroutine[Any, Any, T]]) -> T:
        with PlainClient(self._url, credentials=Token(self.token), namespace=self.namespace) as client:
            return finished(work(client))

    def run[T](self, work: Callable[[Client], Awaitable[T]]) -> T:
        async def with_client() -> T:
            async with Client(self._url, credentials=Token(self.token), namespace=self.namespace) as client:
                return await work(client)

        return run_interruptible(with_client)

    @property
    def _url(self) -> str:
        return f"http://127.0.0.1:{self.port}"


def main() -> None:
    request = msgspec.msgpack.decode(sys.stdin.buffer.read(), type=DeployRequest)
    resource.setrlimit(resource.RLIMIT_DATA, (_MEMORY_BYTES, _MEMORY_BYTES))
    os.environ.clear()
    os.environ.update(HOME=str(HOME), TMPDIR=request.scratch)
    sandbox.enter_sandbox(Path(request.checkout), Path(request.scratch), ("127.0.0.1", request.port))
    sys.exit(deploy_and_get_exit_code(LoopbackConnection(request.port, request.token, request.stack), request))


def deploy_and_get_exit_code(connection: LoopbackConnection, request: DeployRequest) -> int:
    """Deploy the checkout and return the exit code, printing the reason if it fails."""
    try:
        with suppress_repeated_warnings():
            deploy_checkout_and_wait(connection, request)
    except* (DeployError, ClientError, OSError) as errors:
        error = first_error(errors)
        # Strip the checkout's path, which differs in each run and means nothing to the user.
        reason = _describe_error(error).replace(f"{request.checkout}/", "").replace(request.checkout, ".")
        click.echo(REASON_PREFIX + escape_control_sequences(" ".join(reason.splitlines())))
        code = _choose_exit_code(error)
    else:
        code = 0
    return code


def _describe_error(error: BaseException) -> str:
    if isinstance(error, OSError) and error.filename is not None:
        return f"{error.filename}: {error.strerror}"
    return error.summary if isinstance(error, ImageNotBuilt) else str(error)


def _choose_exit_code(error: BaseException) -> int:
    is_retryable = isinstance(error, ApiError) and error.status in RETRYABLE
    if is_retryable or isinstance(error, ServerUnreachable | SyncBlocked):
        return RETRY_EXIT_CODE
    if isinstance(error, ApiError) and error.headers.get("X-Hivemind-Blocked") == "true":
        return BLOCKED_EXIT_CODE
    return BUILD_EXIT_CODE if isinstance(error, ImageNotBuilt) else ExitCode.GENERAL
