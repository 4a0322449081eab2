"""Specs of a replica's additional containers: sidecars and init containers."""

from collections.abc import Collection, Iterator
from typing import Annotated

from msgspec import Meta, field

from consensus.model.container_resources import Resources
from consensus.model.container_settings import ContainerSettings
from consensus.model.health_check import NO_PORT, HealthCheck
from consensus.model.image import Architectures, Digest, digest_problems
from consensus.model.image_and_env_validation import env_problems, image_problems
from consensus.model.mounts import VolumeMount
from consensus.model.namespace import Name


class SideContainer(ContainerSettings, frozen=True, kw_only=True, forbid_unknown_fields=True, omit_defaults=True):
    """A sidecar or init container.

    It shares the replica's address, `localhost` and host name. Its health checks must specify a port.

    Attributes:
        name: selects the container in `logs -c NAME` and `exec`.
        image: the container's image.
        image_digest, image_architectures, command, args, resources, env, volumes, health_check, stop_signal: the same
            as for an app.
    """

    name: Name
    image: Annotated[str, Meta(min_length=1, max_length=512)]
    image_digest: Digest = ""
    image_architectures: Architectures = field(default_factory=list)
    command: list[str] | None = None
    args: list[str] | None = None
    resources: Resources = Resources()
    env: dict[str, str] = field(default_factory=dict)
    volumes: list[VolumeMount] = field(default_factory=list)
    health_check: HealthCheck | None = None
    stop_signal: str | None = None

    def problems(self, *, port_names: Collection[str] = ()) -> Iterator[tuple[str, str]]:
        """Yield (field path, message) for each validation error that the type annotations cannot catch.

        `port_names` are the names of the app's ports, which health checks may refer to.
        """
        yield from super().problems()
        yield from image_problems("image", self.image)
        yield from digest_problems(self)
        yield from env_problems("env", self.env)
        yield from ((f"resources.{name}", text) for name, text in self.resources.problems())
        for path, text in self.health_check_problems(has_tcp_port=False, port_names=port_names):
            yield path, "required beside the main container" if text == NO_PORT else text

    def init_container_problems(self) -> Iterator[tuple[str, str]]:
        """Yield (field, message) for each field that is set but not allowed in an init container."""
        for name in ("health_check", "startup_check", "readiness_check", "post_start", "pre_stop"):
            if getattr(self, name) is not None:
                yield name, "expected none: an init container runs to its end before the others start"


SETTINGS = tuple(name for name in SideContainer.__struct_fields__ if name != "name")
"""The fields that side containers have in common with the main container in the app's spec."""
