"""Settings of generated Dockerfiles: `builds.*`."""

from typing import Annotated

from msgspec import Meta, Struct

from consensus.model.image_and_env_validation import make_image_name_regex

_IMAGE = Meta(
    pattern=make_image_name_regex(r"[A-Za-z0-9._-]|\{version\}"),
    max_length=300,
    extra_json_schema={"expected": "an image such as registry.example.com/node:{version}-slim"},
)
_DISTRIBUTION = Meta(
    pattern=make_image_name_regex(r"[A-Za-z0-9._-]|\{distribution\}"),
    max_length=300,
    extra_json_schema={"expected": "an image such as registry.example.com/{distribution}"},
)


class BuildSettings(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The base images of generated Dockerfiles that version 0.8.0 knows. Its clients reject further fields."""

    node_image: Annotated[
        str, _IMAGE, Meta(description="the base image of Node projects, with `{version}` for the project's version")
    ] = "node:{version}-slim"
    python_image: Annotated[
        str, _IMAGE, Meta(description="the base image of Python projects, with `{version}` for the project's version")
    ] = "python:{version}-slim"
    static_image: Annotated[str, _IMAGE, Meta(description="the nginx image that serves static sites")] = (
        "nginx:stable-alpine"
    )


class BaseImages(BuildSettings, frozen=True, kw_only=True):
    """The base images of generated Dockerfiles.

    Each field is a separate cluster setting, and its description is shown to users.
    """

    php_image: Annotated[
        str,
        _DISTRIBUTION,
        Meta(description="the base image of PHP projects, with `{distribution}` for one such as debian:trixie-slim"),
    ] = "{distribution}"
    hugo_image: Annotated[
        str, _IMAGE, Meta(description="the image that builds Hugo sites, with `{version}` for Hugo's version")
    ] = "ghcr.io/gohugoio/hugo:v{version}"

    def omit_newer_fields(self) -> BuildSettings:
        return BuildSettings(**{name: getattr(self, name) for name in BuildSettings.__struct_fields__})
