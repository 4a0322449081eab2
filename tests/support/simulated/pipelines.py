"""Lets the nodes of a simulated cluster execute the runs of git stacks that build no image.

git and the run's child process are real, and keep real time. The simulated clock moves on while they work.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest
import trio

from hivemind.git_deploy_worker.start import COMMAND
from hivemind.node.components import pipelines
from runtime.pipelines.deps import PipelineDeps
from tests.support.git_server import GitServer

OPTIONS = ("--allowed-targets", "127.0.0.0/8", "--label", "hivemind.trusts=*")
"""The daemons' options."""


class _NoWorkspaces:
    """Runs without steps have no containers or caches, so there is nothing to clean up."""

    caches = None

    async def delete_all(self, *_: object) -> None:
        await trio.lowlevel.checkpoint()


def accept_runs(patch: pytest.MonkeyPatch) -> None:
    """Let nodes without Docker execute runs."""

    async def keep_no_caches(keeper: object) -> None:
        await trio.sleep_forever()

    def make_tools(**fields: Any) -> PipelineDeps:
        return PipelineDeps(**{**fields, "workspaces": _NoWorkspaces()})

    patch.setattr(pipelines, "PipelineDeps", make_tools)
    patch.setattr("runtime.pipelines.caches.CacheCleaner.run", keep_no_caches)
    for module in ("consensus.apply.pipeline_run", "hivemind.orchestrator.scheduled.pipelines"):
        patch.setattr(f"{module}.docker_nodes", lambda state, namespace: list(state.nodes.values()))


@contextmanager
def serve_runs(folder: Path) -> Iterator[tuple[GitServer, list[trio.Process]]]:
    """Yield a git server, and the list of the runs' child processes. Start the cluster within the block."""
    children: list[trio.Process] = []
    open_process = trio.lowlevel.open_process

    async def open_and_record(command: Any, **options: Any) -> trio.Process:
        process = await open_process(command, **options)
        children.extend([process] if COMMAND[-1] in " ".join(map(str, command)) else [])
        return process

    with GitServer(folder) as git, pytest.MonkeyPatch.context() as patch:
        patch.setenv("GIT_SSL_CAINFO", str(git.certificate))
        patch.setattr(trio.lowlevel, "open_process", open_and_record)
        accept_runs(patch)
        yield git, children
