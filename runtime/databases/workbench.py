"""Run offline PostgreSQL maintenance steps (for restores and upgrades) in helper containers.

Each step is a shell function in workbench.sh. It runs in a container of the database's image, on a copy of the
database's volume.
"""

import secrets
from collections.abc import AsyncIterator, Iterator, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager, contextmanager
from importlib.resources import files
from pathlib import Path

import structlog
import trio
from msgspec.structs import replace

from consensus.model.app_spec import AppSpec
from runtime.databases.helper_containers import HelperContainers
from runtime.engine.base import ContainerSpec, Engine, Mount
from runtime.engine.errors import EngineError
from runtime.trees import remove_tree
from runtime.volumes.backups.dump_command_lines import read_preset_script
from runtime.volumes.backups.dump_execution import StderrTail
from runtime.volumes.results import DatabaseFailed

log = structlog.get_logger()

VOLUME, _WORK = "/hivemind-volume", "/hivemind-work"
ROOT = "0:0"
_BENCH = "bench-"
_REMOVAL_S = 30.0
_MAX_OUTPUT_BYTES = 64 << 10
_LOG_LINES = 20


def get_path_in_helper_container(directory: str) -> str:
    """Return the path, inside a helper container, of a directory in the volume."""
    return f"{VOLUME}/{directory}" if directory else VOLUME


def make_volume_copy_mount(engine_name: str) -> Mount:
    return Mount(kind="volume", source=engine_name, target=VOLUME, is_scratch=True)


class WorkContainer:
    """A running helper container in which the functions of workbench.sh can be called.

    `mounts` and `variables` are the mounts and environment variables that those functions use.
    """

    def __init__(self, engine: Engine, engine_id: str, mounts: Sequence[Mount], variables: Mapping[str, str]) -> None:
        self.mounts = mounts
        self._engine = engine
        self._engine_id = engine_id
        self._variables = {"VOLUME": VOLUME, "WORK": _WORK, **variables}

    async def run_script_function(self, function: str, user: str, **variables: str) -> str:
        """Call a function of workbench.sh as `user`, and return its output. Raises DatabaseFailed."""
        script = build_function_call_script(function)
        output, stderr, env = b"", StderrTail(), {**self._variables, **variables}
        with translate_errors():
            async with self._engine.exec_stream(self._engine_id, ["sh", "-c", script], env=env, user=user) as command:
                while (received := await command.receive()) != ("stdout", b""):
                    if received[0] == "stderr":
                        stderr.add(received[1])
                    else:
                        output = (output + received[1])[-_MAX_OUTPUT_BYTES:]
                status = await command.exit_code()
        if status != 0:
            raise DatabaseFailed(stderr.append_to_error("PostgreSQL has failed"))
        return output.decode(errors="replace")

    async def is_running(self) -> bool:
        """Return whether the container is still running. Raises DatabaseFailed."""
        with translate_errors():
            return (await self._engine.inspect(self._engine_id)).status == "running"

    async def append_log_tail(self, problem: str) -> str:
        """Append the tail of the container's log to `problem`. Raises DatabaseFailed."""
        with translate_errors():
            return await append_container_log(self._engine, self._engine_id, problem)


class Workbench:
    """Creates the helper containers and their shared work directories, which are under `root` on this node."""

    def __init__(self, helpers: HelperContainers, root: Path) -> None:
        self._helpers = helpers
        self._root = root
        self._in_use: set[str] = set()

    async def clear(self) -> None:
        """Remove containers and work directories left by an earlier run of the daemon. Raises DatabaseFailed."""
        with translate_errors():
            if await trio.to_thread.run_sync(self._root.exists):
                await self._helpers.remove_all(lambda key: key.startswith(_BENCH) and key not in self._in_use)
                for folder in await trio.Path(self._root).iterdir():
                    if folder.name not in self._in_use:
                        await trio.to_thread.run_sync(remove_tree, Path(folder))

    async def ensure_image(self, app: AppSpec) -> None:
        """Pull the app's image if it is missing. Raises DatabaseFailed."""
        with translate_errors():
            await self._helpers.ensure_image(app)

    @contextmanager
    def _reserve_container_key(self) -> Iterator[str]:
        self._in_use.add(key := f"{_BENCH}{secrets.token_hex(5)}")
        try:
            yield key
        finally:
            self._in_use.remove(key)

    @asynccontextmanager
    async def make_work_directory(self) -> AsyncIterator[Path]:
        """Yield an empty directory that any Unix user in a container may write to. Raises DatabaseFailed."""
        with self._reserve_container_key() as key:
            folder = trio.Path(self._root / key)
            with translate_errors():
                await trio.Path(self._root).mkdir(mode=0o700, exist_ok=True)
                await folder.mkdir()
                await folder.chmod(0o1777)
            try:
                yield Path(folder)
            finally:
                with trio.CancelScope(shield=True), translate_errors():
                    await trio.to_thread.run_sync(remove_tree, Path(folder))

    def open(
        self, app: AppSpec, engine_name: str, work: Path, **variables: str
    ) -> AbstractAsyncContextManager[WorkContainer]:
        """Yield a helper container with the image and limits of `app` that mounts the volume copy `engine_name`.

        Raises DatabaseFailed.
        """
        return self.open_with_mounts(app, [make_volume_copy_mount(engine_name)], work, variables)

    def open_with_mounts(
        self,
        app: AppSpec,
        mounts: Sequence[Mount],
        work: Path,
        variables: Mapping[str, str],
        like: ContainerSpec | None = None,
    ) -> AbstractAsyncContextManager[WorkContainer]:
        """Yield a helper container with the image and limits of `app` and the given `mounts`.

        It also gets the mounts and environment of the container spec `like`.
        """
        container = ContainerSpec(
            name="",
            image="",
            command=("sh",),
            args=("-c", "while sleep 3600; do :; done"),
            cpu_limit_cores=app.resources.cpu_limit,
            memory_limit_bytes=app.resources.memory_limit_bytes,
        )
        if like is not None:
            container = replace(container, mounts=like.mounts, env=like.env, env_file=like.env_file)
        return self._start(app, container, (*mounts, Mount(kind="bind", source=str(work), target=_WORK)), variables)

    def open_with_shared_mounts(
        self, other: WorkContainer, app: AppSpec, container: ContainerSpec, **variables: str
    ) -> AbstractAsyncContextManager[WorkContainer]:
        """Start and yield `container`, with its own command, sharing the volume copy and work directory of `other`."""
        return self._start(app, container, other.mounts, variables)

    @asynccontextmanager
    async def _start(
        self, app: AppSpec, container: ContainerSpec, mounts: Sequence[Mount], variables: Mapping[str, str]
    ) -> AsyncIterator[WorkContainer]:
        with self._reserve_container_key() as key:
            try:
                with translate_errors():
                    wanted = replace(container, mounts=(*container.mounts, *mounts))
                    engine_id = await self._helpers.start(key, app, wanted)
                yield WorkContainer(self._helpers.engine, engine_id, mounts, variables)
            finally:
                with trio.move_on_after(_REMOVAL_S, shield=True), translate_errors():
                    await self._helpers.remove(key)


def build_function_call_script(function: str) -> str:
    """Return the shell script that calls a function of workbench.sh."""
    return "\n".join((read_preset_script("common"), (files(__package__) / "workbench.sh").read_text(), function))


async def append_container_log(engine: Engine, engine_id: str, problem: str) -> str:
    """Append the errors in a container's log, or else its last lines, to `problem`. Raises EngineError."""
    tail = StderrTail()
    async with engine.logs(engine_id, tail=_LOG_LINES) as batches:
        async for lines in batches:
            tail.add(b"".join(line.text + b"\n" for line in lines))
    return tail.append_to_error(problem)


@contextmanager
def translate_errors() -> Iterator[None]:
    """Re-raise EngineError and OSError as DatabaseFailed."""
    try:
        yield
    except (EngineError, OSError) as error:
        raise DatabaseFailed(str(error)) from error
