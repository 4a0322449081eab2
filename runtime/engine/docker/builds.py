"""Build images through Docker's API."""

import secrets
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AsyncExitStack, asynccontextmanager

import anyio

from consensus.model.container_settings import Ulimit
from runtime.engine.base import EngineInfo, ImageRef
from runtime.engine.docker.build_session import DIFF_COPY, BuildSession, SessionInputs, serve_session
from runtime.engine.docker.build_step_cgroups import PERIOD_US, StepLimits
from runtime.engine.docker.buildkit_log import BuildLog
from runtime.engine.docker.errors import translate_docker_errors
from runtime.engine.docker.image_conversion import parse_image_ref
from runtime.engine.docker.json_conversion import parse_engine_info
from runtime.engine.docker.protobuf import MessageInvalid
from runtime.engine.docker.pushes import ImagePusher
from runtime.engine.docker_api import DockerError
from runtime.engine.docker_api.errors import DockerConnectionError
from runtime.engine.errors import EngineUnavailable, ImageNotFound
from runtime.engine.image_build import BuildOptions
lazy from runtime.engine.docker.session_tunnel import SessionRefused, open_session_stream

_SINCE_BUILDKIT = (1, 39)
_SINCE_RESERVED_SPACE = (1, 48)
_NO_SESSION = (
    "this build needs a BuildKit session, which the engine refuses: a proxy in front of its socket must allow gRPC over"
    " HTTP/2 (Docker 29.2 and later) or POST /session"
)

LogCallback = Callable[[str], Awaitable[None]]
"""A callback that receives one line of the build log."""


class BuildFailed(Exception):
    """The image build failed. The message names the failed step and includes its last output lines."""


class DockerBuilds(ImagePusher):
    """Builds images on a Docker engine."""

    @property
    def has_buildkit(self) -> bool:
        return self._docker.api >= _SINCE_BUILDKIT and not self._docker.is_podman

    async def info(self) -> EngineInfo:
        """Return the engine's version and configuration, and the size of its machine."""
        with translate_docker_errors({}):
            return parse_engine_info(await self._docker.system.info(), podman=self._docker.is_podman)

    async def build(
        self,
        context: AsyncIterator[bytes] | None,
        options: BuildOptions,
        name: str,
        limits: StepLimits,
        show: LogCallback,
        check_step: Callable[[str], Awaitable[None]] | None = None,
        *,
        inputs: SessionInputs | None = None,
        local_only: bool = False,
    ) -> ImageRef:
        """Build the image `name` from `context`, a tar archive. Cancelling the call cancels the build.

        If the engine accepts a BuildKit session, `inputs` is used instead of the archive. This is preferred, because
        BuildKit keeps two copies of each uploaded archive in its cache. `inputs` is required if `context` is None.

        BuildKit ignores `limits`, so `build_step_cgroups` enforces them separately. `check_step` is called with the
        name of each BuildKit step before that step's output, and may abort the build by raising BuildFailed. With
        `local_only`, BuildKit is refused even anonymous access to registries that ask for tokens, and uses the engine's
        own images instead.

        Raises:
            BuildFailed: a step failed, or the Dockerfile is invalid.
            EngineError: the engine failed.
        """
        with translate_docker_errors({}):
            await self._docker.system.ping()
        params = {
            "t": name,
            "dockerfile": options.dockerfile,
            "buildargs": options.args or None,
            "target": options.target or None,
            "labels": options.labels or None,
            "cachefrom": options.cache_from or None,
            "nocache": options.no_cache or None,
            "pull": "1" if options.pull else None,
            "platform": options.platform or None,
            "shmsize": options.shm_size or None,
            "networkmode": None if options.network == "default" else options.network,
            # Podman expects one list in JSON, and Docker a parameter for each host.
            "extrahosts": (options.extra_hosts if self._docker.is_podman else tuple(options.extra_hosts)) or None,
            "ulimits": [_encode_ulimit(*each) for each in options.ulimits.items()] or None,
            "forcerm": True,
            # BuildKit runs independent stages at once and skips those that the target does not need.
            "version": "2" if self.has_buildkit else None,
            "memory": limits.memory_bytes,
            "memswap": limits.memory_bytes,
            "cpuperiod": PERIOD_US,
            "cpuquota": limits.cpu_quota_us,
        }
        log = BuildLog()
        try:
            async with AsyncExitStack() as stack:
                session = self._serve_buildkit_session(BuildSession(inputs, local_only=local_only), show)
                session_id = await stack.enter_async_context(session)
                if inputs is not None and session_id is not None:
                    context, params["remote"] = None, "client-session"
                elif context is None:
                    raise BuildFailed(_NO_SESSION)
                documents = self._docker.images.build(context, session=session_id, **params)
                await stack.enter_async_context(documents)
                async for document in documents:
                    lines = log.format_document(document)
                    for step in log.take_new_steps():
                        if check_step is not None:
                            await check_step(step)
                    for line in lines:
                        await show(line)
        except DockerConnectionError as error:
            raise EngineUnavailable(error.message) from error
        except (DockerError, MessageInvalid) as error:
            reason = error.message if isinstance(error, DockerError) else f"invalid response from the engine: {error}"
            raise BuildFailed(log.describe_failure(reason)) from error
        return await self.image(name)

    @asynccontextmanager
    async def _serve_buildkit_session(self, session: BuildSession, show: LogCallback) -> AsyncIterator[str | None]:
        """Serve `session` while the context is open. Yields its id, or None if the engine accepts no session."""
        session_id, stream = secrets.token_hex(12), None
        key = session_id if session.inputs is None else session.inputs.cache_key
        async with AsyncExitStack() as cleanup:
            try:
                if self.has_buildkit:
                    stream = await open_session_stream(
                        self._docker, cleanup, session_id, method=DIFF_COPY, shared_key=key
                    )
            except SessionRefused as error:
                # Proxies of the engine's socket often forbid sessions. Images that are on the node need none.
                await show(f"base images may not be found, since the engine refuses a session: {error}")
            if stream is None:
                yield None
                return

            async def serve() -> None:
                await show(f"the session with the engine has ended: {await serve_session(stream, session)}")

            try:
                async with anyio.create_task_group() as tasks:
                    tasks.start_soon(serve)
                    yield session_id
                    tasks.cancel_scope.cancel()
            except ExceptionGroup as group:
                raise group.exceptions[0] from group.exceptions[0].__cause__

    async def prune_build_cache(self, keep_bytes: int = 0) -> None:
        """Prune the build cache down to `keep_bytes`, least recently used first. Raises EngineError.

        Layers that belong to images are neither counted nor removed.
        """
        if self.has_buildkit:
            name = "reserved-space" if self._docker.api >= _SINCE_RESERVED_SPACE else "keep-storage"
            with translate_docker_errors({}):
                await self._docker.images.prune_builds(**{name: keep_bytes or None})

    async def image(self, name: str) -> ImageRef:
        """Inspect an image on the engine. Raises ImageNotFound."""
        with translate_docker_errors({404: ImageNotFound}):
            return parse_image_ref(await self._docker.images.inspect(name))


def _encode_ulimit(name: str, limit: int | Ulimit) -> dict[str, str | int]:
    soft, hard = (limit, limit) if isinstance(limit, int) else (limit.soft, limit.hard)
    return {"Name": name, "Soft": soft, "Hard": hard}
