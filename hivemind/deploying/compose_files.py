"""Which compose files a command means, and the stack that they describe."""

from __future__ import annotations

import os
from collections.abc import Mapping
from pathlib import Path

from hivemind.deploying.errors import InvalidInput
from hivemind.deploying.input_files import read

_OVERRIDES = (
    "compose.override.yaml",
    "compose.override.yml",
    "docker-compose.override.yaml",
    "docker-compose.override.yml",
)


def find_default_files(environment: Mapping[str, str]) -> list[Path]:
    """Find the files as docker compose does: COMPOSE_FILE, also in .env, or else compose.yaml with its override,
    here or further up."""
    from api.formats.compose.loader.loading import FILE_NAMES

    if found := list_default_files(environment):
        return found
    raise InvalidInput(f"there is no {FILE_NAMES[0]} in this directory; name the file with --file")


def list_default_files(environment: Mapping[str, str]) -> list[Path]:
    """As `find_default_files`, but return nothing if there are none."""
    from api.formats.compose.loader.loading import read_project_variables

    variables = {**read_project_variables(Path.cwd(), environment=environment), **environment}
    if given := variables.get("COMPOSE_FILE"):
        return [Path(part) for part in given.split(variables.get("COMPOSE_PATH_SEPARATOR", os.pathsep))]
    for folder in (Path.cwd(), *Path.cwd().parents):
        if found := find_files_in(folder):
            return found
    return []


def find_files_in(folder: Path) -> list[Path]:
    """Return the compose file in `folder` with its override; nothing if it has none."""
    from api.formats.compose.loader.loading import FILE_NAMES

    main = next((folder / name for name in FILE_NAMES if (folder / name).exists()), None)
    return [] if main is None else [main, *[folder / name for name in _OVERRIDES if (folder / name).exists()][:1]]


def resolve_stack(name: str) -> str:
    """Return the name of the stack `name`: ``.`` is that of the compose file here, and ``shop.yaml`` that of this
    file."""
    if "." not in name:
        return name
    from api.formats.compose.loader.errors import ComposeError
    from api.formats.compose.loader.loading import find_name

    try:
        files = find_default_files(os.environ) if name == "." else [Path(name)]
        return find_name(files, read=read, environment=os.environ)
    except ComposeError as error:
        raise InvalidInput(str(error)) from None
