"""Pull, list and remove images, and look them up in their registries, through Docker's API."""

from collections import Counter
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from contextlib import asynccontextmanager, contextmanager
from typing import Any

import anyio
from msgspec.structs import replace

from consensus.model.architecture import can_run_architecture, normalize_architecture
from consensus.model.image import ImageFound, get_digest_from_reference, pinned, repository
from consensus.model.process_engine_support import WHOAMI_IMAGE, is_builtin_image
from runtime.engine.base import HOLDER_IMAGE, ImageLayer, ImageRef, PullPolicy, PullProgress, StoredImage
from runtime.engine.docker.errors import REGISTRY_ERRORS, strip_socket_addresses, translate_docker_errors
from runtime.engine.docker.image_conversion import (
    PresentImage,
    PullProgressTracker,
    choose_default_pull_tag,
    image_layers,
    parse_image_ref,
    parse_loaded_image_ids,
    parse_present_image,
    parse_registry_lookup,
    parse_stored_image,
)
from runtime.engine.docker.json_conversion import parse_engine_info
from runtime.engine.docker.pause_image import build_pause_image_archive
from runtime.engine.docker.registry_digest import fetch_registry_digest
from runtime.engine.docker_api import Docker, DockerConnectionError, DockerError
from runtime.engine.docker_api.multiplexed import Message
from runtime.engine.docker_api.responses import ContainerSummary, decoded
from runtime.engine.emulation import emulated_architectures
from runtime.engine.errors import (
    EngineBusy,
    EngineError,
    EngineUnavailable,
    ForeignImage,
    ImageInUse,
    ImageNotFound,
    ImagePullFailed,
    InvalidSpec,
    RegistryRefused,
)
from runtime.engine.registry_login import RegistryLogin

_NOT_IN_REGISTRY = ("not found", "manifest unknown", "does not exist")
_REFUSED = (
    "unauthorized",
    "authentication required",
    "no basic auth credentials",
    "access denied",
    "access forbidden",
    "access to the resource is denied",
    "error from registry: denied",
)
"""Error phrases that mean denied access. Docker Hub also denies access to repositories that do not exist.

The containerd image store passes on only the registry's message, without its error code.
"""

_NO_PLATFORM = ("no matching manifest", "no match for platform", "no image found in")
"""The error phrases of Docker, containerd and Podman for an image index that lacks the requested platform."""

_LIST_ATTEMPTS = 10
_LIST_PAUSE_S = 0.2
_TRANSFER_STATUSES = ("Downloading", "Extracting")
_PROGRESS_S = 0.02
"""The interval between reads of a pull's progress.

The engine sends a message for every half mebibyte, and reading each separately would take as much CPU as receiving the
image.
"""


class EngineImages:
    """The image operations of `DockerEngine`, on the engine's local images and on their registries."""

    def __init__(self, docker: Docker) -> None:
        self._docker = docker
        self._registry_images: dict[tuple[str, str], ImageFound] = {}
        self._pause_image_lock = anyio.Lock()

    async def ensure(
        self,
        image: str,
        policy: PullPolicy,
        login: RegistryLogin | None,
        on_progress: Callable[[PullProgress], None] | None,
        platform: str = "",
    ) -> ImageRef:
        """Pull the image if it is missing or `policy` is always. See `Engine.ensure_image`."""
        present = await self._inspect_if_present(image)
        if present is not None and policy != "always":
            return present
        if image == HOLDER_IMAGE:
            # The containerd image store fails one of two concurrent loads of an image with AlreadyExists.
            async with self._pause_image_lock:
                return await self._inspect_if_present(image) or await self._load_pause_image()
        if policy == "never":
            raise ImageNotFound(f"image {image} is not on this node, and its pull_policy is never")
        _reject_builtin_image(image)
        try:
            await self._pull(image, login, on_progress, platform)
        except (ImageNotFound, ImagePullFailed) as error:
            if platform or not any(phrase in str(error) for phrase in _NO_PLATFORM):
                raise
            await self._pull(image, login, on_progress, await self._choose_fallback_platform(image, login, error))
        pulled = await self._inspect_if_present(image)
        if pulled is None:
            raise ImageNotFound(f"image {image} was removed after it was pulled")
        return replace(pulled, pulled=present is None or present.image_id != pulled.image_id)

    async def _choose_fallback_platform(self, image: str, login: RegistryLogin | None, failure: EngineError) -> str:
        """Choose a platform that this machine can run, for an image that is not available for its native platform.

        Raises ForeignImage if there is none, or re-raises `failure` if the architecture was not the cause.
        """
        offered = (await self._look_up_in_registry(image, login)).architectures
        with translate_docker_errors({}):
            machine = parse_engine_info(await self._docker.system.info(), podman=self._docker.is_podman).architecture
        if not offered or normalize_architecture(machine) in offered:
            raise failure
        emulated = emulated_architectures() if self._docker.docker_host.startswith("unix:") else []
        usable = [each for others in ((), emulated) for each in offered if can_run_architecture(machine, others, each)]
        if not usable:
            raise ForeignImage(image, offered[0], machine) from failure
        return f"linux/{usable[0]}"

    async def _inspect_if_present(self, image: str) -> ImageRef | None:
        """Inspect an image on the engine, or return None if it is missing."""
        try:
            return parse_image_ref(await self._docker.images.inspect(image))
        except DockerConnectionError as error:
            raise EngineUnavailable(error.message) from error
        except DockerError as error:
            if error.status != 404:
                raise (InvalidSpec if error.status == 400 else EngineBusy)(error.message) from error
        return None

    async def _load_pause_image(self) -> ImageRef:
        with translate_docker_errors({404: ImageNotFound}):
            machine = parse_engine_info(await self._docker.system.info(), podman=self._docker.is_podman).architecture
            async with self._docker.images.import_image(build_pause_image_archive(machine)) as documents:
                async for _ in documents:
                    continue
            return parse_image_ref(await self._docker.images.inspect(HOLDER_IMAGE))

    async def look_up(self, image: str, login: RegistryLogin | None = None) -> ImageFound | None:
        """Look up the image in its registry; None for a locally built or loaded image. See `Engine.look_up`."""
        present = await self._find_present_image(image)
        if present is None or present.of_registry:
            return await self._look_up_in_registry(image, login)
        if present.of_registry is False:
            return None
        # The engine does not say whether this image is from the registry, which may have another image of the same
        # name. The image is the registry's if the registry knows its digest.
        try:
            current = await self._look_up_in_registry(image, login)
            if current.digest not in present.digests:
                await self._look_up_in_registry(pinned(repository(image), min(present.digests)), login)
        except ImageNotFound, RegistryRefused:
            return None
        return current

    async def check_login(self, login: RegistryLogin) -> None:
        """Test registry credentials by logging in once. See `Engine.check_login`."""
        with _translate_access_denied(), translate_docker_errors(REGISTRY_ERRORS):
            await self._docker.auth(**(_make_auth_config(login) or {}))

    async def in_registry(self, image: str, login: RegistryLogin | None) -> bool:
        """Return whether the registry serves the image right now, bypassing any cache."""
        if await fetch_registry_digest(image, login) is not None:
            return True
        try:
            with _translate_access_denied(), translate_docker_errors(REGISTRY_ERRORS):
                await self._docker.images.distribution(image, auth=_make_auth_config(login))
        except EngineError:
            return False
        return True

    async def list_all(self) -> Sequence[StoredImage]:
        """Return all images on the engine."""
        with translate_docker_errors({}):
            # Containers first: an image that gets its first container in between then counts as unused, but the engine
            # does not remove it.
            containers = await self._docker.containers.list(all=True)
            used = Counter(decoded(ContainerSummary, container.attrs).image_id for container in containers)
            return [parse_stored_image(image, used) for image in await self._fetch_image_list()]

    async def _fetch_image_list(self) -> list[dict[str, Any]]:
        """With the containerd store, Docker fails the whole list with 404 if an image is removed while it is read."""
        for _ in range(_LIST_ATTEMPTS - 1):
            try:
                return await self._docker.images.list()
            except DockerError as error:
                if error.status != 404:
                    raise
            await anyio.sleep(_LIST_PAUSE_S)
        return await self._docker.images.list()

    async def list_layers(self, image_id: str) -> Sequence[ImageLayer]:
        """Return an image's layers, lowest first. Raises ImageNotFound."""
        with translate_docker_errors({404: ImageNotFound}):
            document = await self._docker.images.inspect(image_id)
            return image_layers(document, await self._docker.images.history(image_id))

    @asynccontextmanager
    async def export(self, image_id: str) -> AsyncIterator[AsyncIterator[bytes]]:
        """Stream an image in the archive format of `docker save`. Raises ImageNotFound."""
        with translate_docker_errors({404: ImageNotFound}):
            async with self._docker.images.export_image(image_id) as messages:
                yield _ExportChunks(messages)

    async def load(self, archive: AsyncIterator[bytes], image_id: str, name: str) -> None:
        """Load an archive of `image_id` from another engine's `export`, and tag it as `name`. Raises EngineError.

        The ID may change: it is the digest of the configuration in Docker's classic image store, and of the manifest
        or index in the containerd store.
        """
        repo, _, tag = name.rpartition(":")
        with translate_docker_errors({404: ImageNotFound}):
            async with self._docker.images.import_image(archive) as documents:
                loaded = [each async for document in documents for each in parse_loaded_image_ids(document)]
            # The message with the loaded id is not a documented part of the API.
            await self._docker.images.tag(loaded[0] if loaded else image_id, repo, tag=tag)

    async def remove(self, image: StoredImage) -> None:
        """Remove an image with all its names. Raises ImageNotFound or ImageInUse."""
        with translate_docker_errors({404: ImageNotFound, 409: ImageInUse}):
            # Without `force`, an id with names in several repositories is refused. With it, the image would be removed
            # although stopped containers use it.
            for name in (*image.names, *image.digests):
                try:
                    await self._docker.images.delete(name)
                except DockerError as error:
                    if error.status != 404:
                        raise
            if not image.names and not image.digests:
                await self._docker.images.delete(image.image_id)

    async def _find_present_image(self, image: str) -> PresentImage | None:
        try:
            with translate_docker_errors({404: ImageNotFound}):
                document = await self._docker.images.inspect(image)
                return parse_present_image(image, document, podman=self._docker.is_podman)
        except ImageNotFound:
            return None

    async def _look_up_in_registry(self, image: str, login: RegistryLogin | None) -> ImageFound:
        _reject_builtin_image(image)
        # Cache per set of credentials, because other credentials may have no access.
        key = (image, "" if login is None else login.source)
        known = self._registry_images.get(key)
        # Asking the engine counts as a pull, so first check whether the tag still has the known digest.
        if known is not None and known.digest in (
            get_digest_from_reference(image),
            await fetch_registry_digest(image, login),
        ):
            return known
        with _translate_access_denied(), translate_docker_errors(REGISTRY_ERRORS):
            document = await self._docker.images.distribution(image, auth=_make_auth_config(login))
            current = self._registry_images[key] = parse_registry_lookup(document)
        return current

    async def _pull(
        self, image: str, login: RegistryLogin | None, on_progress: Callable[[PullProgress], None] | None, platform: str
    ) -> None:
        meter = PullProgressTracker()
        try:
            pull = self._docker.images.pull(
                image, tag=choose_default_pull_tag(image), platform=platform or None, auth=_make_auth_config(login)
            )
            async with pull as documents:
                while steps := await documents.get_available():
                    for step in steps:
                        progress = meter.add_progress_message(step)
                        if on_progress is not None:
                            on_progress(progress)
                    if progress.status in _TRANSFER_STATUSES:
                        await anyio.sleep(_PROGRESS_S)
        except DockerConnectionError as error:
            raise EngineUnavailable(error.message) from error
        except DockerError as error:
            if REGISTRY_ERRORS.get(error.status) is RegistryRefused or _is_access_denied(error.message):
                raise RegistryRefused(error.message) from error
            message = f"cannot pull {image}: {strip_socket_addresses(error.message)}"
            if error.status == 400:
                raise InvalidSpec(message) from error
            unknown = any(phrase in error.message.lower() for phrase in _NOT_IN_REGISTRY)
            raise (ImageNotFound if unknown else ImagePullFailed)(message) from error


class _ExportChunks(AsyncIterator[bytes]):
    def __init__(self, messages: AsyncIterator[Message]) -> None:
        self._messages = messages

    async def __anext__(self) -> bytes:
        return (await anext(self._messages)).data


def _reject_builtin_image(image: str) -> None:
    """Reject the process engine's built-in image: a registry could only have an unrelated image of that name."""
    if is_builtin_image(image):
        raise InvalidSpec(f"{WHOAMI_IMAGE} is part of the process engine. With Docker, use an image such as nginx")


@contextmanager
def _translate_access_denied() -> Iterator[None]:
    """Raise RegistryRefused for denied access, even if the engine reports it as an internal failure."""
    try:
        yield
    except EngineError as error:
        if not isinstance(error, RegistryRefused) and _is_access_denied(str(error)):
            raise RegistryRefused(str(error)) from error
        raise


def _is_access_denied(message: str) -> bool:
    return any(phrase in message.lower() for phrase in _REFUSED)


def _make_auth_config(login: RegistryLogin | None) -> dict[str, str] | None:
    """Convert registry credentials to Docker's AuthConfig."""
    if login is None:
        return None
    server = login.place.partition("/")[0]
    if not login.username:
        return {"identitytoken": login.password, "serveraddress": server}
    return {"username": login.username, "password": login.password, "serveraddress": server}
