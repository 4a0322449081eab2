"""Builds images on this node's engine, and stores them in the cluster's registry."""

from collections.abc import AsyncIterator, Awaitable, Callable

import structlog
import trio
from msgspec.structs import replace

from consensus.model.cluster_image import CONTEXT_LABEL, tagged
from consensus.model.image import get_digest_from_reference
from consensus.model.node import ConditionKind
from runtime.builds.context_staging import StagedContext, staged
from runtime.builds.dockerfile_parser import (
    NO_URLS,
    is_add_from_url_step,
    is_official_frontend,
    parse_image_from_buildkit_step,
)
from runtime.builds.secret_protection import BuildSecretMask, add_cache_isolation_host
from runtime.container_access import GatewayError
from runtime.engine.docker.build_step_cgroups import StepCgroups, StepLimits
from runtime.engine.errors import EngineError, ImageNotFound
from runtime.engine.image_build import BuildEvent, BuildOptions, BuildRequest
from runtime.engine.registry_login import RegistryLogins
from runtime.images.garbage_collector import ImageCleaner
from runtime.images.image_pulls import ImagePuller, ImageRequest
from runtime.node.conditions import NodeConditions
from runtime.preloading import preloaded
from runtime.registry.cluster_store import Content, ImageRefused
from runtime.registry.listener import RegistryListener
from runtime.registry.repository_paths import parse_repository_path, to_engine_name
lazy from runtime.builds.base_image_pulls import BaseImagePuller
lazy from runtime.builds.buildkit_session_inputs import open_session_inputs
lazy from runtime.engine.docker.build_session import SessionInputs
lazy from runtime.engine.docker.builds import BuildFailed, DockerBuilds

log = structlog.get_logger()

MAX_BUILD_S = 4 * 3600.0
"""The time limit for a build. A hung build must end, because other builds are waiting for it."""

_REGISTRY_WINS = (
    "this node's engine took the image from a registry or mirror, although the cluster holds one of that name; "
    "give the cluster's image a name that no registry has"
)

Emit = Callable[[BuildEvent], Awaitable[None]]


class NodeBuilder:
    """Runs the image builds on this node.

    They run one at a time, because the engine applies one shared set of resource limits to all concurrent build steps.

    `engine` is None if this node's engine cannot build images. `limits` returns a build's resource limits for a
    namespace. `most_s` is the time limit for a build. `cleaner` is told of each build, even a failed one.
    """

    def __init__(
        self,
        node_id: str,
        engine: DockerBuilds | None,
        registry: RegistryListener,
        content: Content,
        cleaner: ImageCleaner,
        pulls: ImagePuller,
        logins: RegistryLogins,
        conditions: NodeConditions,
        limits: Callable[[str], StepLimits],
        *,
        most_s: float = MAX_BUILD_S,
    ) -> None:
        self._node_id = node_id
        self._engine = engine
        self._registry = registry
        self._content = content
        self._cleaner = cleaner
        self._pulls = pulls
        self._logins = logins
        self._conditions = conditions
        self._limits = limits
        self._cgroups = StepCgroups()
        self._most_s = most_s
        self._turn = trio.Lock()

    @property
    def is_busy(self) -> bool:
        return self._turn.locked()

    async def build(self, request: BuildRequest, context: AsyncIterator[bytes], emit: Emit) -> None:
        """Build and store an image. The last event reports the result. Cancelling the call cancels the build."""
        await emit(BuildEvent(node_id=self._node_id))
        if self._engine is None:
            await emit(BuildEvent(error=f"node {self._node_id} has no container engine that builds images"))
            return
        if self.is_busy:
            await emit(BuildEvent(log=f"waiting for another build on node {self._node_id}"))
        mask = BuildSecretMask(request.credentials, request.masked)

        async def emit_masked(event: BuildEvent) -> None:
            await emit(replace(event, log=mask.mask_secrets(event.log)))

        async with self._turn:
            try:
                end = await self._build_with_limits(self._engine, request, context, emit_masked)
            finally:
                self._cleaner.on_build_finished()
        end = replace(end, error=mask.mask_secrets(end.error))
        if end.error:
            log.info("build_failed", images=request.images, namespace=request.namespace, reason=end.error)
        await emit(end)

    @preloaded
    async def _build_with_limits(
        self, engine: DockerBuilds, request: BuildRequest, context: AsyncIterator[bytes], emit: Emit
    ) -> BuildEvent:
        """Run the build, and return its final event. The build is cancelled if it takes too long or fills a disk."""
        end = BuildEvent(error=f"a disk of node {self._node_id} is nearly full")
        limits = self._limits(request.namespace)

        async def watch_disks() -> None:
            await self._conditions.wait_until_set(ConditionKind.DISK_FULL)
            nursery.cancel_scope.cancel()

        async with trio.open_nursery() as nursery:
            nursery.start_soon(watch_disks)
            if engine.has_buildkit:
                nursery.start_soon(self._cgroups.enforce_limits, limits)
            with trio.move_on_after(self._most_s) as limit:
                try:
                    async with staged(self._content.blobs, context) as archive:
                        end = BuildEvent(digest=await self._build(engine, request, archive, limits, emit))
                except (BuildFailed, EngineError, GatewayError, ImageRefused, OSError) as error:
                    end = BuildEvent(error=str(error))
            if limit.cancelled_caught:
                end = BuildEvent(error=f"not finished within {self._most_s:g} s")
            nursery.cancel_scope.cancel()
        return end

    async def _build(
        self, engine: DockerBuilds, request: BuildRequest, context: StagedContext, limits: StepLimits, emit: Emit
    ) -> str:
        async def show(line: str) -> None:
            await emit(BuildEvent(log=line))

        if self._registry.problem:
            raise BuildFailed(f"node {self._node_id} cannot store images: {self._registry.problem}")
        if engine.has_buildkit and (obstacle := self._cgroups.cannot_limit_reason):
            await show(f"the steps have no CPU and memory limits: {obstacle}")
        info = await engine.info()
        if not info.limits_memory:
            await show("the steps have no memory limit: this node's engine has no memory controller")
        names = [to_engine_name(self._registry.address, request.namespace, image) for image in request.images]
        # Restore temporarily changed image tags before the checks, which must see the same images that the build will
        # get.
        await self._pulls.lent_names.restore_tags()
        bases = await BaseImagePuller(engine, info, self._pulls, self._logins, request, show).pull()
        # Keep the context's fingerprint label out of the image. It would give every edit of the context a new digest,
        # and so restart containers.
        labels = dict(request.options.labels)
        made_from = labels.pop(CONTEXT_LABEL, "")
        hosts = add_cache_isolation_host(request.options.extra_hosts, request.namespace, request.credentials)
        options = replace(request.options, pull=bases.builder_pulls, labels=labels, extra_hosts=hosts)
        held = bases.held
        if request.confined and any(map(is_official_frontend, held)):
            raise BuildFailed("an image of the namespace may not replace the frontend docker/dockerfile")
        for image in (*request.bases, *options.cache_from):
            if tagged(image) not in held:
                await self._check_image_access(engine, image, request.namespace)

        pinned_digests = set(map(get_digest_from_reference, request.bases))

        async def check_step(step: str) -> None:
            # The engine may parse the Dockerfile differently than `base_images`, and base images can have ONBUILD
            # instructions.
            if image := parse_image_from_buildkit_step(step):
                # With the containerd store, an image's id is its digest.
                is_other = tagged(image) in held and get_digest_from_reference(image) not in (
                    "",
                    held[tagged(image)],
                    *pinned_digests,
                )
                if bases.local_only and is_other:
                    raise BuildFailed(f"{tagged(image)}: {_REGISTRY_WINS}")
                await self._check_image_access(engine, image, request.namespace)
            elif request.confined and is_add_from_url_step(step):
                raise BuildFailed(f"{step}: {NO_URLS}")

        if engine.has_buildkit:
            # Otherwise all builds on the node would share the directories of `RUN --mount=type=cache`.
            options = replace(options, args={**options.args, "BUILDKIT_CACHE_MOUNT_NS": request.namespace})

        async def build_context(inputs: SessionInputs, options: BuildOptions, name: str) -> None:
            await engine.build(None, options, name, limits, show, inputs=inputs)

        archive = None if request.needs_buildkit_session else context
        async with (
            open_session_inputs(engine, request, context, self._registry.address, build_context) as inputs,
            self._pulls.lent_names.override_tags({**bases.foreign, **held}),
        ):
            built = await engine.build(
                archive, options, names[0], limits, show, check_step, inputs=inputs, local_only=bases.local_only
            )
        await engine.tag(built.image_id, names[1:])
        for image, name in zip(request.images, names, strict=True):
            await show(f"storing {image} in the cluster")
            await engine.push(name, self._registry.login)
            if made_from:
                await self._content.record_build_fingerprint(request.namespace, image, made_from)
        # From now on, the engine's copy can be pulled again from the cluster's registry.
        pulled = replace(await engine.image(names[0]), pulled=True)
        for name in names:
            await self._cleaner.record_pull(pulled, request.namespace, name, login=True)
        return get_digest_from_reference(self._pulls.name_on_engine(request.images[0], request.namespace))

    async def _check_image_access(self, engine: DockerBuilds, image: str, namespace: str) -> None:
        """Raise BuildFailed if the engine has `image`, but containers of `namespace` may not use it."""
        if image.startswith(f"{self._registry.address}/"):
            found = parse_repository_path(image.removeprefix(f"{self._registry.address}/"))
            if found is None or found[0] != namespace:
                raise BuildFailed(f"no access to {image}: it belongs to another namespace")
            return
        try:
            present = await engine.image(image)
        except ImageNotFound:
            return  # The engine will pull it from the registry, without credentials.
        if self._cleaner.must_ask(present, namespace, image):
            try:
                await self._pulls.ensure(ImageRequest(image, namespace, "always"), lambda _: None)
            except EngineError as error:
                raise BuildFailed(f"no access to {image}: {error}") from error
