"""Validation of image names and environment variables in container specs. Errors are (field, message)."""

from collections.abc import Iterator, Mapping


def make_image_name_regex(character: str = "[A-Za-z0-9._-]") -> str:
    """Return a regex for ``[HOST[:PORT]/]PATH[:TAG][@DIGEST]``, with components made of `character`."""
    word = f"(?:{character})+"
    host = rf"(?:{word}|\[[0-9A-Fa-f:]+\]):[0-9]+/"
    return rf"^(?![._-])(?:{host})?{word}(?:/{word})*(?::{word})?(?:@[a-z0-9]+:[0-9a-f]+)?\Z"


def image_problems(field: str, image: str) -> Iterator[tuple[str, str]]:
    """Yield an error if the image name is malformed. Does not check whether the image exists."""
    if not image.isprintable() or any(character.isspace() for character in image):
        yield field, f"expected the name of an image such as nginx:1.27, got {image!r}"


HIDDEN = "<hidden>"
"""The placeholder that read-only users see instead of the value of an environment variable or a request header."""


def describe_hidden_value(name: str) -> str:
    """Return the problem with a spec in which `name` has the value `HIDDEN`."""
    return f"expected the value of {name}, got {HIDDEN}: this spec is from a user who may only view it"


def env_problems(field: str, env: Mapping[str, str]) -> Iterator[tuple[str, str]]:
    for name, value in env.items():
        if not name or "=" in name or "\0" in name:
            yield field, f"expected variable names without '=', got {name!r}"
        elif "\0" in value:
            yield field, f"expected values without zero bytes, got one in {name}"
        elif value == HIDDEN:
            yield field, describe_hidden_value(name)
