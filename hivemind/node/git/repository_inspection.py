"""Inspects Git repositories for the API.

The files are analysed in a child process, so that they cannot block the daemon.
"""

import signal
import tempfile
from collections.abc import Sequence
from pathlib import Path

import msgspec
import trio

from api.http.errors import InternalError
from api.interfaces.inspection_types import InspectionRequest, ProjectDescription
from hivemind.git_deploy_worker.start import INSPECT_COMMAND
from runtime import oom_scores
from runtime.pipelines.deps import open_repository
from runtime.ssrf_protection import UserUrlGuard


async def describe_checkout_deploy(request: InspectionRequest) -> ProjectDescription:
    """Return a description of what deploying the checkout would do.

    Cancellation stops the child process. Raises `InternalError` or `OSError`.
    """
    done = await trio.run_process(
        oom_scores.unprotected(INSPECT_COMMAND),
        stdin=msgspec.msgpack.encode(request),
        capture_stdout=True,
        capture_stderr=True,
        check=False,
        env={},
        cwd=request.checkout,
    )
    if done.returncode == -signal.SIGKILL:
        return ProjectDescription(problem=request.format_limit_exceeded_message())
    if done.returncode:
        reason = done.stderr.decode(errors="replace").strip().rpartition("\n")[2][:500]
        raise InternalError(f"the inspection process exited with code {done.returncode}: {reason}")
    return msgspec.msgpack.decode(done.stdout, type=ProjectDescription)


async def list_branches(urls: UserUrlGuard, url: str, login: str, host_keys: Sequence[str]) -> tuple[str, list[str]]:
    """Return the repository's default branch and all of its branches. Raises `CheckoutFailed` or `OSError`."""

    async def trust(_host_key: str) -> None:
        """Accept any SSH host key without storing it. The stack's first pipeline run pins the key."""

    with tempfile.TemporaryDirectory(prefix="hivemind-branches-") as folder:
        return await open_repository(url, login, urls, host_keys, trust, "change `host_key`").list_branches(
            Path(folder)
        )
