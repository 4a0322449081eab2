"""Prepares the inputs that BuildKit reads through a build's session: files, named contexts and credentials."""

import hashlib
import secrets
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from contextlib import AsyncExitStack, asynccontextmanager, suppress

import trio

from runtime.builds.context_staging import StagedContext
from runtime.builds.dockerfile_parser import list_context_sources, prepend_instruction_to_stages, replace_images
from runtime.engine.docker.build_context_files import ContextFiles, encode_path
from runtime.engine.docker.build_session import SessionInputs
from runtime.engine.docker.builds import BuildFailed, DockerBuilds
from runtime.engine.docker.ssh_agent import PrivateKey, parse_private_key
from runtime.engine.errors import ImageNotFound
from runtime.engine.image_build import BuildOptions, BuildRequest
from runtime.registry.repository_paths import to_engine_name

_COPY_ALL = b"FROM scratch\nCOPY . /\n"

BuildImage = Callable[[SessionInputs, BuildOptions, str], Awaitable[object]]


@asynccontextmanager
async def open_session_inputs(
    engine: DockerBuilds, request: BuildRequest, context: StagedContext, registry: str, build_image: BuildImage
) -> AsyncIterator[SessionInputs | None]:
    """Yield the session inputs, or None if the engine must unpack the context archive itself.

    The engine API does not support named contexts, so each one becomes a temporary image for the duration of the block,
    with only the files that the Dockerfile uses from it. `registry` is the address in the names of these images, but
    they are never pushed. Raises BuildFailed, EngineError and OSError.
    """
    options = request.options
    text = await context.text(options.dockerfile) if engine.has_buildkit else ""
    trees = await context.index_archives(1 + len(options.contexts)) if text else None
    if trees is None:
        _require_no_session_needed(request, has_buildkit=engine.has_buildkit)
        yield None
        return
    images = {}
    async with AsyncExitStack() as cleanup:
        for number, (name, files) in enumerate(zip(options.contexts, trees[1:], strict=True)):
            images[name] = to_engine_name(registry, request.namespace, f"hivemind-context:{number}")
            sources = ["." if "$" in source else source for source in list_context_sources(text, name)]
            inputs = SessionInputs(
                context=await trio.to_thread.run_sync(files.select, sources),
                dockerfile=ContextFiles.from_file("Dockerfile", _COPY_ALL),
                cache_key=_make_context_cache_key(request, name),
            )
            cleanup.push_async_callback(_remove_image, engine, images[name])
            await build_image(inputs, BuildOptions(platform=options.platform), images[name])
        if images:
            text = replace_images(text, options.args, images)
        if options.no_cache_filter:
            # The API does not support this filter either. An ARG is part of the cache key of every RUN step after it.
            text = prepend_instruction_to_stages(
                text, options.no_cache_filter, f"ARG HIVEMIND_NO_CACHE={secrets.token_hex(8)}"
            )
        yield SessionInputs(
            context=trees[0],
            dockerfile=ContextFiles.from_file(options.dockerfile, encode_path(text)),
            cache_key=_make_context_cache_key(request),
            secrets=request.credentials.secrets,
            ssh_keys=await trio.to_thread.run_sync(_load_ssh_keys, request.credentials.ssh_keys),
        )


def _require_no_session_needed(request: BuildRequest, *, has_buildkit: bool) -> None:
    if not request.needs_buildkit_session:
        return
    what = "secrets, SSH keys, folders in additional_contexts and no_cache_filter need"
    if not has_buildkit:
        raise BuildFailed(f"{what} Docker, and this node has another engine; add a node with Docker to the cluster")
    raise BuildFailed(f"{what} a Dockerfile, and uncompressed archives without devices or sparse files")


def _make_context_cache_key(request: BuildRequest, context: str = "") -> str:
    """Return the cache key for a build's context. The image's tag is omitted, as it may change with each commit."""
    repository = to_engine_name("", request.namespace, request.images[0]).rpartition(":")[0]
    return hashlib.sha256(f"{repository} {context}".encode()).hexdigest()


def _load_ssh_keys(given: Mapping[str, list[bytes]]) -> dict[str, list[PrivateKey]]:
    keys = {}
    for name, files in given.items():
        try:
            keys[name] = list(map(parse_private_key, files))
        except ValueError as error:
            raise BuildFailed(f"ssh.{name}: {error}") from None
    return keys


async def _remove_image(engine: DockerBuilds, name: str) -> None:
    with trio.CancelScope(shield=True), suppress(ImageNotFound):
        await engine.untag(name)
