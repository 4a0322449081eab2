"""The images that services build."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any


def name_image(project: str, name: str, service: Mapping[str, Any]) -> str:
    """Return the image of the service `name`. Without `image`, it is called as docker compose calls it."""
    return str(service.get("image") or f"{project}-{name}".lower())


def is_folder(named_context: str) -> bool:
    """Return whether a value of `additional_contexts` is a directory, and no address, image or service."""
    return not is_remote(named_context) and not named_context.startswith("service:")


def is_remote(context: str) -> bool:
    """Return whether the context of a build is an address, and no directory."""
    return "://" in context or context.startswith(("git@", "github.com/"))
