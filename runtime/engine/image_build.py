"""Builds of images from a Dockerfile."""

from __future__ import annotations

from typing import Annotated, Literal

from msgspec import Meta, Struct, field

from consensus.model.container_settings import Ulimit

ImageName = Annotated[str, Meta(min_length=1, max_length=512)]


class BuildOptions(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, omit_defaults=True):
    """How to build an image. The fields are those of ``build`` in compose files.

    Attributes:
        dockerfile: its path in the context.
        target: the stage to build; by default the last one.
        cache_from: images whose layers may be used again.
        no_cache: whether to run all steps again.
        pull: whether to ask the registries for newer base images.
        platform: such as ``linux/arm64``; by default the one that most nodes have.
        network: of the steps' containers: `default`, `host` or `none`.
        extra_hosts: host names and their addresses, as ``name:address``.
        platforms: instead of `platform`. The image is built for the one of these that most nodes have.
        ulimits: of the steps, by name. A number is both the soft and the hard limit; -1 is unlimited.
        no_cache_filter: the stages whose RUN steps run again.
        contexts: the names of further contexts. Their archives follow the main context, in this order.
        has_credentials: whether the body begins with a line of JSON, which has the fields of BuildCredentials.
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
    """What the steps of a build may mount, by ID. Nodes keep it in memory only. In JSON, the values are in base64.

    Attributes:
        secrets: for ``RUN --mount=type=secret``. BuildKit takes at most 500 KiB for each.
        ssh_keys: the files of the private keys of each agent, for ``RUN --mount=type=ssh``.
    """

    secrets: dict[str, Annotated[bytes, Meta(max_length=500 * 1024)]] = field(default_factory=dict)
    ssh_keys: dict[str, Annotated[list[bytes], Meta(max_length=16)]] = field(default_factory=dict)

    def __repr__(self) -> str:
        return "BuildCredentials(...)"


class BuildRequest(Struct, frozen=True, kw_only=True):
    """An image to build for `namespace`.

    Attributes:
        images: the names that it gets, at least one.
        bases: the images that its Dockerfile names.
        base_platforms: those of the bases that are not for the build's platform; "" is the node's own.
        confined: whether its author has rights only in some namespaces, and so none to what the node itself reaches.
        masked: the values of the secret variables in its arguments and secrets, which the log must not show.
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
    def needs_session(self) -> bool:
        """Whether only BuildKit can build it, and only with a session."""
        return self.options.has_credentials or bool(self.options.contexts or self.options.no_cache_filter)


class BuildEvent(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A line of the log of a build, or its end: either the `error`, or the `digest` of the image.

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
