"""The options, requests and log events for building an image from a Dockerfile."""

from typing import Annotated, Literal

from msgspec import Meta, Struct, field

from consensus.model.container_settings import Ulimit

ImageName = Annotated[str, Meta(min_length=1, max_length=512)]


class BuildOptions(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, omit_defaults=True):
    """Options for building an image. The fields match those of ``build`` in compose files.

    Attributes:
        dockerfile: the path of the Dockerfile within the build context.
        target: the stage to build; by default the last one.
        cache_from: images whose layers may be reused as a cache.
        no_cache: whether to rerun all steps, ignoring the cache.
        pull: whether to check the registries for newer base images.
        platform: the target platform, such as ``linux/arm64``; by default the most common platform among the nodes.
        network: the network of the build steps' containers: `default`, `host` or `none`.
        extra_hosts: host names and their addresses, as ``name:address``.
        platforms: an alternative to `platform`. The image is built for whichever of these is most common among the
            nodes.
        ulimits: resource limits for the build steps, by name. A number is both the soft and the hard limit; -1 is
            unlimited.
        no_cache_filter: the stages whose RUN steps ignore the cache.
        contexts: the names of additional build contexts. Their archives follow the main context, in this order.
        has_credentials: whether the request body begins with a line of JSON that has the fields of BuildCredentials.
    """

    dockerfile: str = "Dockerfile"
    args: dict[str, str | None] = field(default_factory=dict)
    target: str = ""
    labels: dict[str, str] = field(default_factory=dict)
    cache_from: list[str] = field(default_factory=list)
    no_cache: bool = False
    pull: bool = False
    platform: str = ""
    shm_size: Annotated[int, Meta(ge=0)] = 0
    network: Literal["default", "host", "none"] = "default"
    extra_hosts: list[str] = field(default_factory=list)
    platforms: list[str] = field(default_factory=list)
    ulimits: dict[str, int | Ulimit] = field(default_factory=dict)
    no_cache_filter: list[str] = field(default_factory=list)
    contexts: Annotated[list[ImageName], Meta(max_length=100)] = field(default_factory=list)
    has_credentials: bool = False


class BuildCredentials(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, omit_defaults=True):
    """Secrets and SSH keys that build steps may mount, by ID.

    Nodes keep them in memory only. In JSON, the values are base64-encoded.

    Attributes:
        secrets: for ``RUN --mount=type=secret``. BuildKit accepts at most 500 KiB for each.
        ssh_keys: the contents of the private key files for each SSH agent, for ``RUN --mount=type=ssh``.
    """

    secrets: dict[str, Annotated[bytes, Meta(max_length=500 * 1024)]] = field(default_factory=dict)
    ssh_keys: dict[str, Annotated[list[bytes], Meta(max_length=16)]] = field(default_factory=dict)

    def __repr__(self) -> str:
        return "BuildCredentials(...)"


class BuildRequest(Struct, frozen=True, kw_only=True):
    """A request to build an image for `namespace`.

    Attributes:
        images: the names to tag the image with, at least one.
        bases: the base images that the Dockerfile references.
        base_platforms: the platform of each base image that differs from the build's; "" means the node's own.
        confined: whether the requester's permissions are limited to some namespaces, so that the build must not use the
            node's own access to networks and resources.
        masked: the values of secret variables in the build's arguments and secrets, which must be masked in the log.
    """

    namespace: str
    images: list[str]
    options: BuildOptions = BuildOptions()
    bases: list[str] = field(default_factory=list)
    base_platforms: dict[str, str] = field(default_factory=dict)
    confined: bool = False
    credentials: BuildCredentials = BuildCredentials()
    masked: list[str] = field(default_factory=list)

    @property
    def needs_buildkit_session(self) -> bool:
        """Whether the build uses features that require BuildKit and a BuildKit client session."""
        return self.options.has_credentials or bool(self.options.contexts or self.options.no_cache_filter)


class BuildEvent(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """One line of a build's log, or the final event, which has either an `error` or the image's `digest`.

    Attributes:
        node_id: the node that builds; set in the first event.
    """

    log: str = ""
    node_id: str = ""
    error: str = ""
    digest: str = ""

    @property
    def ended(self) -> bool:
        return bool(self.error or self.digest)
