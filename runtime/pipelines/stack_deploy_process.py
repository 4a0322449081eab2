"""Runs the subprocess that deploys a stack for a pipeline, and copies its output to the run's log."""

import subprocess
from collections.abc import Awaitable, Callable, Sequence

import msgspec
import trio

from runtime import oom_scores
from runtime.pipelines.deploy_process_protocol import (
    MASK_PREFIX,
    READ_PATH_PREFIX,
    REASON_PREFIX,
    WAITING_MARKER,
    DeployRequest,
)
from runtime.pipelines.progress import AttemptProgress


async def run_deploy_process(
    command: Sequence[str],
    request: DeployRequest,
    listener: trio.SocketListener,
    to_api: trio.abc.SendChannel[trio.SocketStream],
    progress: AttemptProgress,
    while_waiting: Callable[[], Awaitable[None]],
) -> tuple[int, str, list[str]]:
    """Run the deploy subprocess `command`, forwarding the connections of `listener` to the API meanwhile.

    `while_waiting` is started when the process prints `WAITING_MARKER`, which means that it now only waits for the
    deploy to finish.

    Returns the exit code, the failure reason, and the repository paths that the process read outside the stack's
    folder. Raises OSError.
    """
    process = await trio.lowlevel.open_process(
        oom_scores.unprotected(command),
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        env={},
        cwd=request.scratch,
    )
    assert process.stdin is not None
    assert process.stdout is not None
    try:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(_forward_connections_to_api, listener, to_api)
            nursery.start_soon(_send_request, process.stdin, request)
            reason, paths = await _copy_output_to_run_log(
                process.stdout, progress, lambda: nursery.start_soon(while_waiting)
            )
            code = await process.wait()
            nursery.cancel_scope.cancel()
    finally:
        process.kill()
        with trio.CancelScope(shield=True):
            await process.wait()
            await process.stdin.aclose()
            await process.stdout.aclose()
    return code, reason, paths


async def _forward_connections_to_api(
    listener: trio.SocketListener, to_api: trio.abc.SendChannel[trio.SocketStream]
) -> None:
    while True:
        stream = await listener.accept()
        try:
            await to_api.send(stream)
        except BaseException:
            await trio.aclose_forcefully(stream)
            raise


async def _send_request(stdin: trio.abc.SendStream, request: DeployRequest) -> None:
    async with stdin:
        try:
            await stdin.send_all(msgspec.msgpack.encode(request))
        except trio.BrokenResourceError:
            return  # The process exited during startup, and its output says why.


async def _copy_output_to_run_log(
    output: trio.abc.ReceiveStream, progress: AttemptProgress, waits: Callable[[], None]
) -> tuple[str, list[str]]:
    """Copy the process's output to the log in complete lines, so that secrets can be found and masked.

    Returns the failure reason and the paths read, which the process prints on lines prefixed with `REASON_PREFIX` and
    `READ_PATH_PREFIX`.
    """
    rest, reason, paths = b"", "", list[str]()
    async for piece in output:
        *whole, rest = (rest + piece).split(b"\n")
        lines = [line.decode(errors="replace") for line in whole]
        reason = next(
            (line.removeprefix(REASON_PREFIX) for line in reversed(lines) if line.startswith(REASON_PREFIX)), reason
        )
        paths += (line.removeprefix(READ_PATH_PREFIX) for line in lines if line.startswith(READ_PATH_PREFIX))
        progress.add_secrets_to_mask(line.removeprefix(MASK_PREFIX) for line in lines if line.startswith(MASK_PREFIX))
        await progress.append_log(
            [
                line
                for line in lines
                if not line.startswith((REASON_PREFIX, READ_PATH_PREFIX, MASK_PREFIX, WAITING_MARKER))
            ]
        )
        if WAITING_MARKER in lines:
            waits()
    if rest and not rest.startswith(MASK_PREFIX.encode()):
        await progress.append_log_line(rest.decode(errors="replace"))
    return progress.mask_secrets(reason), paths
