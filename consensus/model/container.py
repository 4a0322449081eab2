"""Checks of the texts in a container's spec. Errors are pairs of field and message."""

from __future__ import annotations

from collections.abc import Iterator, Mapping


def make_image_pattern(character: str = "[A-Za-z0-9._-]") -> str:
    """Return a pattern for ``[HOST[:PORT]/]PATH[:TAG][@DIGEST]``, whose words consist of `character`."""
    word = f"(?:{character})+"
    host = rf"(?:{word}|\[[0-9A-Fa-f:]+\]):[0-9]+/"
    return rf"^(?![._-])(?:{host})?{word}(?:/{word})*(?::{word})?(?:@[a-z0-9]+:[0-9a-f]+)?\Z"


def image_problems(field: str, image: str) -> Iterator[tuple[str, str]]:
    """Errors in the name of an image. Whether the image exists is not checked."""
    if not image.isprintable() or any(character.isspace() for character in image):
        yield field, f"expected the name of an image such as nginx:1.27, got {image!r}"


HIDDEN = "<hidden>"
"""What clients who may only read see as the value of an environment variable."""


def env_problems(field: str, env: Mapping[str, str]) -> Iterator[tuple[str, str]]:
    for name, value in env.items():
        if not name or "=" in name or "\0" in name:
            yield field, f"expected variable names without '=', got {name!r}"
        elif "\0" in value:
            yield field, f"expected values without zero bytes, got one in {name}"
        elif value == HIDDEN:
            yield field, f"expected the value of {name}, got {HIDDEN}: this spec is from a user who may only view it"
