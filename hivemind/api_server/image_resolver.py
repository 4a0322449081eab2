"""Resolves an image name to its current digest.

Images in the cluster's own registry take precedence. For other images, the container engine queries their registry.
"""

from collections.abc import Callable, Sequence
from contextlib import suppress

import structlog
import trio

from api.deps import ImageMissing, ImageUnresolved
from consensus.model.image import ImageFound
from consensus.store.state import State
from runtime.engine.base import Engine
from runtime.engine.errors import EngineError, ImageNotFound, RegistryRefused
from runtime.engine.registry_login import RegistryLogins, format_access_denied, get_registry_host
from runtime.images.image_pulls import ImagePuller

log = structlog.get_logger()

REGISTRY_TIMEOUT_S = 5.0
"""How long a deploy waits for the registry. A distant registry responds in 1 to 2 s, including its token server."""
INSPECT_TIMEOUT_S = 1.0
"""How long a deploy waits for this node's engine to inspect an image. That normally takes a few milliseconds."""
REGISTRY_COOLDOWN_S = 30.0
"""How long deploys skip a registry after a request to it has timed out."""


async def image_volumes(engine: Engine, pulls: ImagePuller, image: str, namespace: str) -> Sequence[str] | None:
    """Return an image's `VOLUME` paths if this node's engine has the image. Implements `api.deps.ImageVolumes`.

    The result is only used for a warning, so a slow engine yields None.
    """
    with trio.move_on_after(INSPECT_TIMEOUT_S), suppress(EngineError):
        return (await engine.ensure_image(pulls.name_on_engine(image, namespace), policy="never")).volumes
    return None


class ImageResolver:
    """Resolves an image name to a digest. Implements `api.deps.ResolveImage`."""

    def __init__(
        self, engine: Engine, logins: RegistryLogins, state: Callable[[], State], *, now_s: Callable[[], float]
    ) -> None:
        self._engine = engine
        self._logins = logins
        self._state = state
        self._now_s = now_s
        self._silent_until_s: dict[str, float] = {}

    async def __call__(self, image: str, namespace: str) -> ImageFound | None:
        held = self._state().find_registry_image(image, namespace)
        if held is not None:
            return ImageFound(held.digest, held.architectures)
        try:
            return await self._look_up_digest(image, namespace)
        except ImageUnresolved as error:
            log.warning("image_unresolved", image=image, reason=str(error))
            raise

    async def _look_up_digest(self, image: str, namespace: str) -> ImageFound | None:
        host = get_registry_host(image)
        if self._silent_until_s.get(host, 0.0) > self._now_s():
            raise ImageUnresolved(f"registry {host} did not respond in time a moment ago")
        login = None
        try:
            with trio.fail_after(REGISTRY_TIMEOUT_S):
                login = await self._logins.login_for(image, namespace)
                resolved = await self._engine.look_up(image, login=login)
        except trio.TooSlowError:
            self._silent_until_s[host] = self._now_s() + REGISTRY_COOLDOWN_S
            raise ImageUnresolved(f"registry {host} did not respond within {REGISTRY_TIMEOUT_S:g} s") from None
        except ImageNotFound as error:
            raise ImageMissing(str(error)) from error
        except RegistryRefused as error:
            raise ImageUnresolved(format_access_denied(image, namespace, login, str(error))) from error
        except EngineError as error:
            raise ImageUnresolved(str(error)) from error
        self._silent_until_s.pop(host, None)
        return resolved
