"""Handles the compose secrets that image builds mount.

They are sent only to the build node, unless a container also uses them.
"""

from collections.abc import Callable, Mapping
from functools import partial
from pathlib import Path
from typing import Any

from msgspec.structs import replace

from api.compose_syntax.errors import ComposeError
from api.formats.compose.loader.loading import Project
from api.formats.compose.loader.local_files import read_size_limited_file

Decrypt = Callable[[Path, bytes], bytes]


def drop_build_only_secrets(project: Project) -> Project:
    """Return `project` without the secrets that only builds use, so that the cluster does not store them."""
    services, defined = project.document["services"].values(), project.document.get("secrets", {})
    mounted = {each["source"] for service in services for each in service.get("secrets", ())}
    if not (unmounted := _list_build_secrets(project) - mounted):
        return project
    kept = {name: item for name, item in defined.items() if name not in unmounted}
    return replace(project, document={**project.document, "secrets": kept})


def make_build_secret_readers(project: Project, decrypt: Decrypt) -> dict[str, Callable[[], bytes | None]]:
    """Return a function for reading each build secret, as the value of `Project.build_secrets`.

    `decrypt` is called with a secret file's path and content.
    """
    defined = project.document.get("secrets", {})
    return {
        name: partial(_read_secret, name, defined[name], project.variables, decrypt)
        for name in _list_build_secrets(project) & defined.keys()
    }


def _list_build_secrets(project: Project) -> set[str]:
    builds = (service.get("build") or {} for service in project.document["services"].values())
    return {each["source"] for build in builds for each in build.get("secrets", ())}


def _read_secret(name: str, item: Mapping[str, Any], variables: Mapping[str, str], decrypt: Decrypt) -> bytes | None:
    if "file" in item:
        return decrypt(Path(item["file"]), read_size_limited_file(f"secrets.{name}", Path(item["file"])))
    if "environment" not in item:
        raise ComposeError(f"secrets.{name}: expected `file` or `environment` for a build, as under docker compose")
    value = variables.get(item["environment"])
    return None if value is None else value.encode(errors="surrogateescape")
