"""Runs of git stacks under simulated time, for a cluster with a seed.

Only git and the run's child process keep real time, so only they are replaced. The repository is in memory. The child
is a worker of the loop, which runs the real child's code without its confinement, and builds no image.
"""

import contextvars
import hashlib
import io
import math
import os
import sys
from collections.abc import Awaitable, Callable, Iterator, Mapping
from contextlib import AbstractContextManager, chdir, contextmanager
from pathlib import Path
from typing import Any, TextIO

import msgspec
import pytest
import trio
from trio.testing import MemoryReceiveStream, memory_stream_one_way_pair

from consensus.model.pipeline_run import Commit
from hivemind.deploying import builds
from hivemind.git_deploy_worker import main
from hivemind.git_deploy_worker.start import COMMAND
from runtime.pipelines import checkout
from runtime.pipelines.deploy_process_protocol import DeployRequest
from tests.support.simulated.cluster import current_node
from tests.support.simulated.host import get_host
from tests.support.simulated.pipelines import accept_runs

Build = Callable[[str, str], Awaitable[None]]
"""Stands in for the image builds of a run, after it has read its files. It gets the run's ID and its commit."""

_current_child = contextvars.ContextVar["_Child | None"]("current_child", default=None)


class MemoryRepository:
    """The repository at every URL. `head` is the hash of its branch's newest commit."""

    def __init__(self) -> None:
        self.head = ""
        self._commits: dict[str, Mapping[str, str]] = {}

    def push(self, files: Mapping[str, str]) -> str:
        """Point the branch at the commit with these files, and return its hash. Equal files have the same commit."""
        self.head = hashlib.sha1(repr(sorted(files.items())).encode()).hexdigest()
        self._commits[self.head] = files
        return self.head

    async def newest(self, *_: object) -> Commit:
        await trio.lowlevel.checkpoint()
        return Commit(hash=self.head)

    async def list_branches(self, _folder: Path) -> tuple[str, list[str]]:
        await trio.lowlevel.checkpoint()
        return "main", ["main"]

    async def check_out(self, _branch: str, known: Commit | None, folder: Path, *_: object) -> Commit:
        await trio.lowlevel.checkpoint()
        hash_ = self.head if known is None else known.hash
        for name, text in self._commits[hash_].items():
            (folder / name).parent.mkdir(parents=True, exist_ok=True)
            (folder / name).write_text(text)
        return Commit(hash=hash_, message="Change the project", author="Ada")


def simulate_runs(patch: pytest.MonkeyPatch, repository: MemoryRepository, build: Build) -> None:
    """Call it before the cluster starts."""
    open_process, open_listeners, list_builds = trio.lowlevel.open_process, trio.open_tcp_listeners, builds.list_builds

    async def open_child(command: Any, **options: Any) -> Any:
        if COMMAND[-1] not in " ".join(map(str, command)):
            return await open_process(command, **options)
        child = _Child(options["cwd"])
        current_node.get().loop.nursery.start_soon(child.run)
        return child

    async def listen_at_node(port: int, *, host: str | None = None, **options: Any) -> Any:
        # The machines share the real loopback address, whose ports no seed controls.
        return await open_listeners(port, host=get_host().address if host == "127.0.0.1" else host, **options)

    def build_and_list(*arguments: Any, **options: Any) -> Any:
        if (child := _current_child.get()) is not None:
            with child.wait_outside():
                trio.run(build, child.request.run_id, child.request.commit_variables["COMMIT"])
        return list_builds(*arguments, **options)

    accept_runs(patch)
    for name in ("newest", "check_out", "list_branches"):
        patch.setattr(checkout.Repository, name, getattr(repository, name))
    patch.setattr(trio.lowlevel, "open_process", open_child)
    patch.setattr(trio, "open_tcp_listeners", listen_at_node)
    patch.setattr(builds, "list_builds", build_and_list)
    for name in ("stdout", "stderr"):
        patch.setattr(sys, name, _Output(getattr(sys, name)))


class _Child:
    """What the daemon uses of a `trio.Process`."""

    request: DeployRequest

    def __init__(self, folder: str) -> None:
        self.stdin, self._input = memory_stream_one_way_pair()
        self.stdout = MemoryReceiveStream()
        self._folder, self._outside = folder, os.getcwd()
        self._scope, self._ended, self._code = trio.CancelScope(), trio.Event(), -9

    async def run(self) -> None:
        _current_child.set(self)
        try:
            with self._scope:
                data = b"".join([piece async for piece in self._input])
                self.request = msgspec.msgpack.decode(data, type=DeployRequest)
                self._code = await trio.to_thread.run_sync(self._deploy)
        finally:
            self.stdout.put_eof()
            self._ended.set()

    def kill(self) -> None:
        self._scope.deadline = -math.inf

    async def wait(self) -> int:
        await self._ended.wait()
        return self._code

    @contextmanager
    def wait_outside(self) -> Iterator[None]:
        """Leave the child's working directory while other tasks run, because they share it."""
        folder = os.getcwd()
        os.chdir(self._outside)
        try:
            yield
        finally:
            os.chdir(folder)

    def _deploy(self) -> int:
        request = self.request
        with chdir(self._folder):
            return main.deploy_and_get_exit_code(_Connection(request.port, request.token, request.stack), request)


class _Connection(main.LoopbackConnection, frozen=True):
    def ask(self, work: Any) -> Any:
        with self._wait_outside():
            return super().ask(work)

    def run(self, work: Any) -> Any:
        with self._wait_outside():
            return super().run(work)

    def _wait_outside(self) -> AbstractContextManager[None]:
        child = _current_child.get()
        assert child is not None
        return child.wait_outside()

    @property
    def _url(self) -> str:
        return f"http://{get_host().address}:{self.port}"


class _Output(io.TextIOBase):
    """A standard stream that sends what a child prints to its daemon."""

    encoding = "utf-8"

    def __init__(self, stream: TextIO) -> None:
        self._stream = stream

    def write(self, text: str) -> int:
        if not isinstance(text, str):
            # This is how click tells a text stream from a binary one.
            raise TypeError(f"expected text, got {type(text).__name__}")
        if (child := _current_child.get()) is None:
            return self._stream.write(text)
        child.stdout.put_data(text.encode())
        return len(text)
