"""Find the compose files that a command refers to, and the name of their stack."""

import os
from collections.abc import Mapping
from pathlib import Path

from hivemind.deploying.errors import InvalidInput
from hivemind.deploying.generated_project import is_application_folder
from hivemind.deploying.input_files import read
lazy from api.compose_syntax.errors import ComposeError
lazy from api.formats.compose.loader.loading import (
    derive_project_name_from_folder,
    find_compose_files,
    find_project_name,
    read_project_variables,
)


def find_default_compose_files(environment: Mapping[str, str]) -> list[Path]:
    """Find the default compose files as docker compose does, or return an empty list.

    COMPOSE_FILE, from the environment or .env, comes first. Otherwise use compose.yaml and its override file, from the
    current directory or a parent.
    """
    variables = {**read_project_variables(Path.cwd(), environment=environment), **environment}
    if given := variables.get("COMPOSE_FILE"):
        return [Path(part) for part in given.split(variables.get("COMPOSE_PATH_SEPARATOR", os.pathsep))]
    for folder in (Path.cwd(), *Path.cwd().parents):
        if found := find_compose_files(folder):
            return found
    return []


def resolve_stack_name(name: str) -> str:
    """Resolve a stack argument to a stack name.

    ``.`` means the project in the current directory, and a file name such as ``shop.yaml`` means the project that this
    file defines. Other names are returned unchanged.
    """
    if "." not in name:
        return name
    try:
        if files := find_default_compose_files(os.environ) if name == "." else [Path(name)]:
            return find_project_name(files, read=read, environment=os.environ)
    except ComposeError as error:
        raise InvalidInput(str(error)) from None
    if not is_application_folder(Path.cwd()):
        raise InvalidInput("there is no compose.yaml in this directory, and no project to build; name the stack")
    return derive_stack_name(Path.cwd())


def has_project_in_working_dir() -> bool:
    """Return whether the current directory has a project, so that ``.`` can be used as a stack name."""
    return bool(find_default_compose_files(os.environ)) or is_application_folder(Path.cwd())


def derive_stack_name(folder: Path) -> str:
    """Derive a stack name from a folder that has no compose file. Raises InvalidInput."""
    if not (name := derive_project_name_from_folder(folder)):
        raise InvalidInput(f"the name of the directory {folder} has no letter from a to z or digit; name the stack")
    return name
