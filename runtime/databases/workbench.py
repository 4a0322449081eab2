"""Runs the functions of workbench.sh in containers of a database's image, on copies of its volume."""

from __future__ import annotations

import secrets
from collections.abc import AsyncIterator, Iterator, Mapping
from contextlib import asynccontextmanager, contextmanager
from importlib.resources import files
from pathlib import Path

import structlog
import trio

from consensus.model.app_spec import AppSpec
from runtime.databases.helpers import Helpers
from runtime.engine.base import ContainerSpec, Mount
from runtime.engine.errors import EngineError
from runtime.trees import remove_tree
from runtime.volumes.backups.commands import read_preset
from runtime.volumes.backups.dumps import StderrTail
from runtime.volumes.results import DatabaseFailed

log = structlog.get_logger()

VOLUME, _WORK = "/hivemind-volume", "/hivemind-work"
ROOT = "0:0"
_BENCH = "bench-"
_REMOVAL_S = 30.0
_LONGEST_OUTPUT_BYTES = 64 << 10


def locate(directory: str) -> str:
    """Return the path in a container of a directory of the volume."""
    return f"{VOLUME}/{directory}" if directory else VOLUME


class Bench:
    """A container that only waits. `variables` are those of workbench.sh."""

    def __init__(self, helpers: Helpers, engine_id: str, variables: Mapping[str, str]) -> None:
        self._engine = helpers.engine
        self._engine_id = engine_id
        self._variables = {"VOLUME": VOLUME, "WORK": _WORK, **variables}

    async def run(self, function: str, user: str, **variables: str) -> str:
        """Call a function as `user`, and return its output. Raises DatabaseFailed."""
        script = "\n".join((read_preset("common"), (files(__package__) / "workbench.sh").read_text(), function))
        output, stderr, env = b"", StderrTail(), {**self._variables, **variables}
        with _translate_errors():
            async with self._engine.exec_stream(self._engine_id, ["sh", "-c", script], env=env, user=user) as command:
                while (received := await command.receive()) != ("stdout", b""):
                    if received[0] == "stderr":
                        stderr.add(received[1])
                    else:
                        output = (output + received[1])[-_LONGEST_OUTPUT_BYTES:]
                status = await command.exit_code()
        if status != 0:
            raise DatabaseFailed(stderr.explain("PostgreSQL has failed"))
        return output.decode(errors="replace")


class Workbench:
    """`root` is a directory of this node for the files that containers share."""

    def __init__(self, helpers: Helpers, root: Path) -> None:
        self._helpers = helpers
        self._root = root
        self._in_use: set[str] = set()

    async def clear(self) -> None:
        """Remove what an earlier daemon has left. Raises DatabaseFailed."""
        with _translate_errors():
            if await trio.to_thread.run_sync(self._root.exists):
                await self._helpers.remove_all(lambda key: key.startswith(_BENCH) and key not in self._in_use)
                for folder in await trio.Path(self._root).iterdir():
                    if folder.name not in self._in_use:
                        await trio.to_thread.run_sync(remove_tree, Path(folder))

    @contextmanager
    def _take_key(self) -> Iterator[str]:
        self._in_use.add(key := f"{_BENCH}{secrets.token_hex(5)}")
        try:
            yield key
        finally:
            self._in_use.remove(key)

    @asynccontextmanager
    async def make_folder(self) -> AsyncIterator[Path]:
        """Yield an empty directory that every user of a container may write to. Raises DatabaseFailed."""
        with self._take_key() as key:
            folder = trio.Path(self._root / key)
            with _translate_errors():
                await trio.Path(self._root).mkdir(mode=0o700, exist_ok=True)
                await folder.mkdir()
                await folder.chmod(0o1777)
            try:
                yield Path(folder)
            finally:
                with trio.CancelScope(shield=True), _translate_errors():
                    await trio.to_thread.run_sync(remove_tree, Path(folder))

    @asynccontextmanager
    async def open(self, app: AppSpec, engine_name: str, work: Path, **variables: str) -> AsyncIterator[Bench]:
        """Yield a container with the image and limits of `app`, and the copy `engine_name`. Raises DatabaseFailed."""
        container = ContainerSpec(
            name="",
            image="",
            command=("sh",),
            args=("-c", "while sleep 3600; do :; done"),
            mounts=(
                Mount(kind="volume", source=engine_name, target=VOLUME, is_scratch=True),
                Mount(kind="bind", source=str(work), target=_WORK),
            ),
            cpu_limit_cores=app.resources.cpu_limit,
            memory_limit_bytes=app.resources.memory_limit_bytes,
        )
        with self._take_key() as key:
            try:
                with _translate_errors():
                    engine_id = await self._helpers.start(key, app, container)
                yield Bench(self._helpers, engine_id, variables)
            finally:
                with trio.move_on_after(_REMOVAL_S, shield=True), _translate_errors():
                    await self._helpers.remove(key)


@contextmanager
def _translate_errors() -> Iterator[None]:
    try:
        yield
    except (EngineError, OSError) as error:
        raise DatabaseFailed(str(error)) from error
