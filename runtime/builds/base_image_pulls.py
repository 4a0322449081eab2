"""Pulls the base images that the engine's builder cannot fetch itself.

The builder has no registry credentials, and no access to the images in the cluster's own registry.
"""

from msgspec import Struct, field
from msgspec.structs import replace

from consensus.model.architecture import normalize_architecture, parse_architecture
from consensus.model.cluster_image import tagged
from consensus.model.image import get_digest_from_reference
from runtime.engine.base import EngineInfo, ImageRef
from runtime.engine.docker.builds import BuildFailed, DockerBuilds, LogCallback
from runtime.engine.errors import EngineError, ForeignImage, LoginUnavailable
from runtime.engine.image_build import BuildRequest
from runtime.engine.registry_login import RegistryLogins
from runtime.images.image_pulls import ImagePuller, ImageRequest


class PulledBaseImages(Struct, frozen=True, kw_only=True):
    """The builder settings for using the base images that were pulled for it.

    Attributes:
        builder_pulls: whether the builder must still check the registries for newer images.
        local_only: whether the builder must be blocked from registries, which it would prefer over the cluster's
            images.
        held: the ids of the images from the cluster's own registry, by the names that they must have during the build.
        foreign: the ids of the images whose architecture differs from the node's, by the names that they must have
            during the build.
    """

    builder_pulls: bool = False
    local_only: bool = False
    held: dict[str, str] = field(default_factory=dict)
    foreign: dict[str, str] = field(default_factory=dict)


class BaseImagePuller:
    """Pulls the base images for one build."""

    def __init__(
        self,
        engine: DockerBuilds,
        info: EngineInfo,
        pulls: ImagePuller,
        logins: RegistryLogins,
        request: BuildRequest,
        show: LogCallback,
    ) -> None:
        self._engine = engine
        self._info = info
        self._pulls = pulls
        self._logins = logins
        self._request = request
        self._show = show

    async def pull(self) -> PulledBaseImages:
        """Pull the base images. Raises BuildFailed if one of the cluster's own images cannot be pulled.

        Other missing images are left for the builder to report.
        """
        request = self._request
        special = [
            image
            for image in request.bases
            if self._is_in_cluster_registry(image) or await self._has_registry_credentials(image)
        ]
        # The images of named contexts are not in any registry either.
        if not special and not request.options.contexts:
            return PulledBaseImages(builder_pulls=request.options.pull)
        # With the containerd store, BuildKit asks the registry first (`Resolve` in its util/resolver/pool.go).
        bases = PulledBaseImages(
            local_only=self._info.has_containerd_store and any(map(self._is_in_cluster_registry, special))
        )
        # With `pull`, the builder would request all images from registries, and fail on private images and the
        # cluster's own.
        for image in request.bases if request.options.pull or bases.local_only else special:
            try:
                found, is_beside = await self._pull_base(image)
            except EngineError as error:
                if self._is_in_cluster_registry(image):
                    # The builder would use a registry's image of the same name instead.
                    raise BuildFailed(f"{image}, which the cluster holds, was not pulled: {error}") from error
                await self._show(f"{image} was not pulled: {error}")
                continue
            if self._is_in_cluster_registry(image) and not get_digest_from_reference(image):
                self._check_architecture(image, found)
                bases.held[tagged(image)] = found.image_id
            elif is_beside:
                bases.foreign[tagged(image)] = found.image_id
        return bases

    async def _pull_base(self, image: str) -> tuple[ImageRef, bool]:
        """Pull a base image, and return (image, whether the engine has a different image under that name).

        Running containers look up their images by the same names. After a pull for another architecture, a name must
        therefore still refer to the image for the node's own architecture.
        """
        wanted = self._find_architecture(image)
        own = ImageRequest(image, self._request.namespace, "always" if self._request.options.pull else "missing")
        other = replace(own, policy="always", platform=self._find_platform(image))
        is_native = wanted == normalize_architecture(self._info.architecture)
        try:
            usual = await self._pulls.ensure(own, lambda _: None)
        except ForeignImage:
            if is_native:
                raise
            return await self._pulls.ensure(other, lambda _: None), False
        if is_native or wanted == normalize_architecture(usual.architecture):
            return usual, False
        await self._show(f"pulling {image} for {other.platform}")
        found = await self._pulls.ensure(other, lambda _: None)
        # The containerd store keeps all platforms under one id. Other stores have moved the tag to the new image.
        is_beside = found.image_id != usual.image_id and not get_digest_from_reference(self._name_on_engine(image))
        if is_beside and not self._info.has_containerd_store:
            await self._engine.tag(usual.image_id, [tagged(image)])
        return found, is_beside

    def _check_architecture(self, image: str, found: ImageRef) -> None:
        """Raise BuildFailed if an image from the cluster's registry has the wrong architecture.

        BuildKit would otherwise skip the image, and use one of the same name from an external registry.
        """
        wanted, made_for = self._find_architecture(image), normalize_architecture(found.architecture)
        if self._engine.has_buildkit and not self._info.has_containerd_store and made_for not in ("", wanted):
            raise BuildFailed(f"{image}, which the cluster holds, is made for {made_for}, and the build needs {wanted}")

    def _find_platform(self, image: str) -> str:
        return self._request.base_platforms.get(image, self._request.options.platform)

    def _find_architecture(self, image: str) -> str:
        return parse_architecture(self._find_platform(image)) or normalize_architecture(self._info.architecture)

    def _name_on_engine(self, image: str) -> str:
        return self._pulls.name_on_engine(image, self._request.namespace)

    def _is_in_cluster_registry(self, image: str) -> bool:
        return self._name_on_engine(image) != image

    async def _has_registry_credentials(self, image: str) -> bool:
        try:
            return await self._logins.login_for(image, self._request.namespace) is not None
        except LoginUnavailable:
            return True
