"""Inspects a checkout in the child process of git deploys, so that no repository can block the daemon."""

from __future__ import annotations

import signal
from typing import TYPE_CHECKING

import msgspec
import trio

from api.http.errors import InternalError
from hivemind.from_checkout.start import INSPECT_COMMAND
from runtime import oom_scores

if TYPE_CHECKING:
    from api.formats.detection.inspection import InspectionRequest, ProjectDescription


async def inspect_checkout(request: InspectionRequest) -> ProjectDescription:
    """Return what a deploy of the checkout would do. Cancelling ends the process. Raises InternalError and OSError."""
    from api.formats.detection.inspection import ProjectDescription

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
        return ProjectDescription(problem=request.describe_limits())
    if done.returncode:
        reason = done.stderr.decode(errors="replace").strip().rpartition("\n")[2][:500]
        raise InternalError(f"the inspection process exited with code {done.returncode}: {reason}")
    return msgspec.msgpack.decode(done.stdout, type=ProjectDescription)
