"""The images that services build."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any


def name_image(project: str, name: str, service: Mapping[str, Any]) -> str:
    """Return the image of the service `name`. Without `image`, it is called as docker compose calls it."""
    return str(service.get("image") or f"{project}-{name}".lower())


def is_remote(context: str) -> bool:
    """Return whether the context of a build is an address, and no directory."""
    return "://" in context or context.startswith(("git@", "github.com/"))
