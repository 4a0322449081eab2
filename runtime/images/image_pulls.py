"""Gets images onto this node, sharing one pull among all tasks that need the same image.

If the registry fails, an image can also come from another node or from a backup.
"""

import copy
from collections.abc import Awaitable, Callable
from contextlib import nullcontext, suppress
from functools import partial
from typing import Protocol
from weakref import WeakValueDictionary

import trio
from msgspec import Struct
from msgspec.structs import replace

from consensus.model.app_spec import AppSpec
from consensus.model.cluster_image import tagged
from consensus.model.failure_advice import PUSH_COMMAND, advise_image_push
from consensus.model.image import get_digest_from_reference, make_local_tag_for_digest, pinned, repository
from runtime.engine.base import Engine, ImageRef, PullPolicy, PullProgress
from runtime.engine.errors import (
    EngineError,
    EngineUnavailable,
    ForeignImage,
    ImageNotFound,
    ImagePullFailed,
    LoginUnavailable,
    RegistryRefused,
)
from runtime.engine.registry_login import NoLogins, RegistryLogin, RegistryLogins, format_access_denied
from runtime.images.temporary_image_tags import TemporaryImageTags

Listener = Callable[[PullProgress], None]
REFUSAL_BACKOFF_S = 60.0
"""How long to avoid retrying credentials that a registry has rejected.

Without this delay, tasks would retry within fractions of a second, and registries lock users out after a few wrong
passwords.
"""
_DISK_FULL = "no space left on device"
_RESOLVE_TAG_HINT = "; `stack deploy --pull always` or `app update --image` looks its tag up again"
_HINTS = {
    "connection refused": "this node's engine does not reach {place}: it is rootless, or on another machine",
    "HTTP response to HTTPS": "Podman needs `insecure = true` for {place} in /etc/containers/registries.conf",
    "status: 503": "no node that has it responds; if `hivemind image held` shows it as lost, build or push it again",
}
"""Hints for when the engine cannot use this node's registry, keyed by a substring of the engine's error."""


class ImageRequest(Struct, frozen=True):
    """A request for an image, to be pulled with the registry credentials of `namespace`.

    `by_user` says that a user is waiting for the result; the registry is then contacted even if it has just rejected
    the credentials. For `platform`, see `Engine.ensure_image`.
    """

    image: str
    namespace: str
    policy: PullPolicy = "missing"
    by_user: bool = False
    platform: str = ""


def list_image_requests(spec: AppSpec) -> list[ImageRequest]:
    """Return requests for all images that a replica needs in order to start."""
    return [
        ImageRequest(
            pinned(each.image, each.image_digest), spec.namespace, "never" if each.pull_policy == "never" else "missing"
        )
        for _, each in spec.containers
    ]


def add_push_advice(request: ImageRequest, failure: EngineError) -> str:
    """Return the message of a failed pull, with the advice to push the image if it may have been built locally."""
    would_help = _may_use_fallback_source(request, failure) and not get_digest_from_reference(request.image)
    if not would_help or PUSH_COMMAND in str(failure):
        return str(failure)
    return f"{failure}; {advise_image_push(request.image, request.namespace, is_local=request.policy == 'never')}"


class ImageRetention(Protocol):
    """Decides which images stay on the node and who may use them; see `runtime.images.garbage_collector`."""

    async def record_pull(self, image: ImageRef, namespace: str, name: str, *, login: bool) -> None: ...
    def must_ask(self, image: ImageRef, namespace: str, name: str) -> bool: ...
    async def free_space_after_failed_pull(self) -> bool: ...


class PullSource(Struct, frozen=True):
    """The source and credentials for pulling an image. `name` is the image's name there, with its digest."""

    name: str
    login: RegistryLogin


class ClusterRegistryLookup(Protocol):
    """Looks up images in the cluster's own registry; see `runtime.registry.pull_source`."""

    def name(self, image: str, namespace: str) -> str | None: ...
    def find(self, image: str, namespace: str) -> PullSource | None: ...


class ImageBackups(Protocol):
    """Loads images from backups; see `runtime.backups.engine_images`."""

    async def load(self, request: ImageRequest, name: str, on_progress: Listener, *, is_present: bool) -> bool | None:
        """Load the image from a backup under `name`, unless it `is_present`. Raises `ImagePullFailed`.

        Returns whether the image is private, or None if the namespace has no backup of it.
        """

    def is_restoring(self, namespace: str) -> bool: ...

    def advise_on_missing_image(self, namespace: str) -> str:
        """Return advice on how a restore can proceed without an image, or "" if no restore is blocking a deploy."""


class _PullKey(Struct, frozen=True):
    """The key under which concurrent pulls are shared.

    It includes the credentials, because a namespace could otherwise obtain another namespace's private images. For a
    request without credentials, the key includes the `namespace` instead. The namespace decides whether the request may
    use an image that is already on the node.
    """

    image: str
    policy: PullPolicy
    login: str = ""
    namespace: str = ""
    platform: str = ""


class _RejectedLogin(Struct, frozen=True):
    login: RegistryLogin | None
    message: str
    until_s: float


class _SharedPull:
    def __init__(self) -> None:
        self.done = trio.Event()
        self.progress: PullProgress | None = None
        self.listeners: list[Listener] = []
        self.result: ImageRef | EngineError | None = None


class ImagePuller:
    """Deduplicates image pulls, and runs at most `parallel_pulls` at once.

    If the caller that performs a shared pull is cancelled, the next waiting caller takes over.

    Attributes:
        fetch: gets an image from another node, like `PeerImages.fetch`. None if that is not possible.
        backups: the source of last resort for an image.
        lent_names: tracks tags that builds have temporarily reassigned. Pass an image name to the engine only within
            `lent_names.use`.
    """

    def __init__(
        self,
        engine: Engine,
        logins: RegistryLogins | None = None,
        keeper: ImageRetention | None = None,
        source: ClusterRegistryLookup | None = None,
        *,
        parallel_pulls: int,
        lent_names: TemporaryImageTags | None = None,
    ) -> None:
        self._engine = engine
        self._keeper = keeper
        self._source = source
        self._logins = logins or NoLogins()
        self._pulls: dict[_PullKey, _SharedPull] = {}
        self._refusals: dict[_PullKey, _RejectedLogin] = {}
        self._resolved: dict[str, ImageRef] = {}
        self._fetched: set[str] = set()
        """The tags from `make_local_tag_for_digest` that stand in for digest references on this engine."""
        self.fetch: Callable[[str, str, str], Awaitable[bool]] | None = None
        self.backups: ImageBackups | None = None
        self._loads: WeakValueDictionary[str, trio.Lock] = WeakValueDictionary()
        self.lent_names = lent_names or TemporaryImageTags()
        self._limiter = trio.CapacityLimiter(parallel_pulls)

    def resolved(self, image: str, namespace: str) -> ImageRef | None:
        """Return the latest result of `ensure` for `image`, as resolved in `namespace`."""
        return self._resolved.get(self.name_on_engine(image, namespace))

    def name_on_engine(self, image: str, namespace: str) -> str:
        """Return the name under which this node's engine knows `image` for `namespace`."""
        if self._source is not None and (held := self._source.name(image, namespace)):
            image = held
        return (
            make_local_tag_for_digest(image)
            if self._fetched and make_local_tag_for_digest(image) in self._fetched
            else image
        )

    @property
    def under_way(self) -> dict[str, PullProgress]:
        """The progress of the pulls in progress, by image."""
        return {key.image: pull.progress for key, pull in self._pulls.items() if pull.progress is not None}

    async def ensure(self, request: ImageRequest, on_progress: Listener, *, only_local: bool = False) -> ImageRef:
        """Make the image available on the engine.

        The policy `never` rules out only external registries. If `only_local` is set too, the image comes neither from
        the cluster's registry nor from a backup.

        Raises `LoginUnavailable` and the errors of `Engine.ensure_image`. A `RegistryRefused` names the credentials
        that were used.
        """
        source = None if self._source is None else self._source.find(request.image, request.namespace)
        if source is not None:
            if request.policy == "never" and not only_local:
                request = replace(request, policy="missing")
            try:
                found = await self._join_or_start_pull(replace(request, image=source.name), source.login, on_progress)
            except ImagePullFailed as error:
                reason = next((hint for words, hint in _HINTS.items() if words in str(error)), None)
                if reason is None:
                    raise
                reason = reason.format(place=source.login.place)
                raise ImagePullFailed(f"cannot pull {request.image}, which the cluster holds: {reason}") from error
        else:
            try:
                found = await self._get_external_image(request, on_progress, None if only_local else self.backups)
            except (ImageNotFound, RegistryRefused) as error:
                # Docker Hub denies access to the name of a locally built image.
                if request.policy == "never" or (request.policy == "missing" and isinstance(error, RegistryRefused)):
                    raise type(error)(add_push_advice(request, error)) from error
                raise
        self._resolved[self.name_on_engine(request.image, request.namespace)] = found
        return found

    async def _get_external_image(
        self, request: ImageRequest, on_progress: Listener, backups: ImageBackups | None
    ) -> ImageRef:
        try:
            return await self._pull_from_registry(request, on_progress)
        except EngineError as error:
            if backups is None or not _may_use_fallback_source(request, error):
                raise
            return await self._load_from_backup(backups, request, on_progress, error)

    async def _load_from_backup(
        self, backups: ImageBackups, request: ImageRequest, notify: Listener, failure: EngineError
    ) -> ImageRef:
        """Load the image from a backup, after all other sources have failed with `failure`."""
        is_pinned = bool(get_digest_from_reference(request.image))
        if not is_pinned and request.policy == "always" and not backups.is_restoring(request.namespace):
            raise failure
        name, problem = make_local_tag_for_digest(request.image) if is_pinned else tagged(request.image), ""
        async with self._loads.setdefault(name, trio.Lock()):
            present = None
            with suppress(ImageNotFound):
                present = await self._engine.ensure_image(name, policy="never")
            if present and not is_pinned and self._keeper and self._keeper.must_ask(present, request.namespace, name):
                present = None  # The tag is another namespace's private image.
            try:
                async with self._limiter:
                    is_private = await backups.load(request, name, notify, is_present=present is not None)
            except ImagePullFailed as error:
                is_private, problem = None, f"; {error}"
            if is_private is not None:
                image = present or replace(await self._engine.ensure_image(name, policy="never"), pulled=True)
                if self._keeper is not None and (is_pinned or present is None):
                    await self._keeper.record_pull(image, request.namespace, name, login=is_private)
                self._fetched.update([name] if is_pinned else ())
                return image
        if not (advice := backups.advise_on_missing_image(request.namespace)) and not problem:
            raise failure
        cause, has_advice, _ = str(failure).partition(_RESOLVE_TAG_HINT)
        raise type(failure)(f"{cause}{problem}{f'; {advice}' if advice else has_advice}") from failure

    async def is_available(self, request: ImageRequest) -> bool:
        """Return whether this node or the registry has the image, without pulling it. Raises EngineError."""
        with suppress(ImageNotFound):
            await self._join_or_start_pull(replace(request, policy="never"), None, lambda _: None)
            return True
        return request.policy != "never" and await self.is_in_registry(request.image, request.namespace)

    async def is_in_registry(self, image: str, namespace: str) -> bool:
        """Return whether the registry has the image, ignoring any local copy. Raises `EngineError`."""
        return await self._engine.in_registry(image, login=await self._logins.login_for(image, namespace))

    async def _pull_from_registry(self, request: ImageRequest, on_progress: Listener) -> ImageRef:
        try:
            wanted = request.policy != "never"
            login = await self._logins.login_for(request.image, request.namespace) if wanted else None
        except LoginUnavailable as error:
            return await self._join_or_start_pull(request, None, on_progress, failure=error)
        return await self._join_or_start_pull(request, login, on_progress)

    async def _join_or_start_pull(
        self,
        request: ImageRequest,
        login: RegistryLogin | None,
        on_progress: Listener,
        *,
        failure: EngineError | None = None,
    ) -> ImageRef:
        """Join a matching pull that is in progress, or start a new one.

        `failure`, if set, is the reason why the registry cannot be used.
        """
        key = _PullKey(_canonical_image_name(request.image), request.policy, platform=request.platform)
        key = replace(key, namespace=request.namespace) if login is None else replace(key, login=login.source)
        refused = None if request.by_user else self._refusals.get(key)
        if refused is not None and refused.login == login and trio.current_time() < refused.until_s:
            failure = RegistryRefused(refused.message)
        if failure is not None and not self._may_fetch_from_peer(request, failure):
            raise failure
        while True:
            pull = self._pulls.get(key)
            if pull is None:
                return await self._run_shared_pull(key, request, login, on_progress, failure)
            pull.listeners.append(on_progress)
            try:
                await pull.done.wait()
            finally:
                pull.listeners.remove(on_progress)
            if isinstance(pull.result, ImageRef):
                self._resolved[request.image] = pull.result
                return pull.result
            if pull.result is not None:
                raise copy.copy(pull.result) from pull.result

    async def _run_shared_pull(
        self,
        key: _PullKey,
        request: ImageRequest,
        login: RegistryLogin | None,
        on_progress: Listener,
        failure: EngineError | None,
    ) -> ImageRef:
        pull = self._pulls[key] = _SharedPull()
        pull.listeners.append(on_progress)

        def notify(progress: PullProgress) -> None:
            pull.progress = progress
            for listener in list(pull.listeners):
                listener(progress)

        try:
            # Peers ask with the policy `never`. Two nodes that fetch from each other must not wait for a free slot.
            async with nullcontext() if request.policy == "never" else self._limiter:
                if failure is None:
                    pull.result = await self._pull_or_fetch_from_peer(key, request, login, notify)
                else:
                    pull.result = await self._get_local_or_from_peer(request, login, notify, failure)
            self._resolved[request.image] = pull.result
            return pull.result
        except EngineError as error:
            pull.result = error
            raise
        finally:
            del self._pulls[key]
            pull.done.set()

    def _record_rejected_login(self, key: _PullKey, refusal: _RejectedLogin) -> None:
        now_s = trio.current_time()
        current = {key: known for key, known in self._refusals.items() if known.until_s > now_s}
        self._refusals = {**current, key: refusal}

    async def _pull_or_fetch_from_peer(
        self, key: _PullKey, request: ImageRequest, login: RegistryLogin | None, notify: Listener
    ) -> ImageRef:
        name = make_local_tag_for_digest(request.image)
        if name in self._fetched and request.policy == "missing" and not (request.by_user or request.platform):
            # Otherwise each container would wait for the timeout of a registry that is still down.
            with suppress(ImageNotFound):
                return await self._pull(replace(request, image=name, policy="never"), None, notify)
        try:
            image = await self._pull(request, login, notify)
        except EngineError as error:
            if isinstance(error, RegistryRefused):
                self._record_rejected_login(
                    key, _RejectedLogin(login, str(error), trio.current_time() + REFUSAL_BACKOFF_S)
                )
            if not self._may_fetch_from_peer(request, error):
                raise
            return await self._get_local_or_from_peer(request, login, notify, error)
        self._refusals.pop(key, None)
        self._fetched.discard(name)
        return image

    def _may_fetch_from_peer(self, request: ImageRequest, failure: EngineError) -> bool:
        """Return whether another node could supply the image. That requires a digest, since tags can differ by node."""
        return (
            self.fetch is not None
            and bool(get_digest_from_reference(request.image))
            and _may_use_fallback_source(request, failure)
        )

    async def _get_local_or_from_peer(
        self, request: ImageRequest, login: RegistryLogin | None, notify: Listener, failure: EngineError
    ) -> ImageRef:
        """Get the image from this node or a peer after the registry failed. Re-raise `failure` if no node has it."""
        name = make_local_tag_for_digest(request.image)
        with suppress(ImageNotFound):
            image = await self._pull(replace(request, policy="never"), None, notify)
            self._fetched.discard(name)
            return image
        with suppress(ImageNotFound):
            image = await self._pull(replace(request, image=name, policy="never"), None, notify)
            self._fetched.add(name)
            return image
        if request.policy == "never" or self.fetch is None:
            raise failure
        is_dropped = isinstance(failure, ImageNotFound)
        if not await self.fetch(request.image, request.namespace, name):
            if is_dropped:
                raise ImageNotFound(f"{failure}; no other node has it either{_RESOLVE_TAG_HINT}") from failure
            raise failure
        image = replace(await self._engine.ensure_image(name, policy="never"), pulled=True)
        if self._keeper is not None:
            # Unless the registry has responded without credentials, the image may be private.
            await self._keeper.record_pull(image, request.namespace, name, login=login is not None or not is_dropped)
        self._fetched.add(name)
        return image

    async def _pull(self, request: ImageRequest, login: RegistryLogin | None, notify: Listener) -> ImageRef:
        keeper = self._keeper
        try:
            image = await self._pull_freeing_space(request, login, notify)
            if keeper is not None and not image.pulled and keeper.must_ask(image, request.namespace, request.image):
                if request.policy == "never":
                    reason = "other namespaces pulled it with their credentials, and its pull_policy is never"
                    raise ImageNotFound(f"no access to {request.image}: {reason}")
                if request.policy == "missing":
                    request = replace(request, policy="always")
                    image = await self._pull_freeing_space(request, login, notify)
        except RegistryRefused as error:
            raise RegistryRefused(format_access_denied(request.image, request.namespace, login, str(error))) from error
        if keeper is not None and (image.pulled or request.policy == "always"):
            await keeper.record_pull(image, request.namespace, request.image, login=login is not None)
        return image

    async def _pull_freeing_space(
        self, request: ImageRequest, login: RegistryLogin | None, notify: Listener
    ) -> ImageRef:
        """Pull the image. If the disk is full, remove unused images and try once more."""
        await self.lent_names.restore_tags(request.image)
        with self.lent_names.use(request.image, pulls=request.policy == "always") as image:
            ensure = partial(
                self._engine.ensure_image,
                image,
                policy=request.policy,
                login=login,
                on_progress=notify,
                platform=request.platform,
            )
            try:
                return await ensure()
            except ImagePullFailed as error:
                if (
                    _DISK_FULL not in str(error)
                    or self._keeper is None
                    or not await self._keeper.free_space_after_failed_pull()
                ):
                    raise
            return await ensure()


def _may_use_fallback_source(request: ImageRequest, failure: EngineError) -> bool:
    """Return whether another node or a backup may supply the image after the registry failed.

    Not if this node caused the failure, a user is waiting for the pull, or a specific platform was requested.
    """
    is_local = isinstance(failure, EngineUnavailable | ForeignImage) or _DISK_FULL in str(failure)
    return not (is_local or request.by_user or request.platform)


def _canonical_image_name(image: str) -> str:
    """Return a canonical name for the image: its repository and digest, if the digest is known."""
    digest = get_digest_from_reference(image)
    return pinned(repository(image), digest) if digest else image
