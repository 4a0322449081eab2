"""Collects a compose project's unparsed source files, so that a node can load the project again later."""

import os
import re
from collections.abc import Collection, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any

import msgspec

from api.formats.compose.files import ComposeFiles, LocalFile
from api.formats.compose.loader.loading import Project, read_project_variables
from api.formats.compose.loader.local_files import read_mode_and_owner
from api.formats.text_files import decode_file
from consensus.model.secret_and_config_versions import encode_as_text

_VARIABLE_NAMES = re.compile(
    r"\$\{?([A-Za-z_]\w*)|(?:^|[\[{,])\s*(?:-\s+)?[\"']?([A-Za-z_]\w*)[\"']?\s*:?\s*(?=$|[\]},])", re.MULTILINE
)
"""Matches variable names in a compose file: ``${NAME}``, and pass-through items such as ``- NAME``."""


def collect_source_files(
    project: Project,
    files: Sequence[Path],
    read: Mapping[Path, bytes],
    *,
    environment: Mapping[str, str],
    env_files: Sequence[Path] = (),
    profiles: Collection[str] = (),
) -> dict[str, Any]:
    """Return the project's source files as the fields of `api.formats.compose.files.ComposeFiles`.

    The contents of secrets are not included.

    Args:
        project: the project, with its local files embedded.
        files: the compose files. Later files override earlier ones.
        read: the contents of all files that were read to load the project.
        environment, env_files, profiles: the process environment, the env files and the enabled profiles with which the
            project was loaded. Only the `environment` variables that the files use are kept.
    """
    first, *others = map(_make_absolute, files)
    folder = first.parent
    contents = {_make_absolute(path): data for path, data in read.items()}
    texts = {
        path: decode_file(data) for path, data in contents.items() if path.suffix in (".yaml", ".yml") or path == first
    }
    named = {name for text in texts.values() for name in find_variable_names(text)} | {"COMPOSE_PROFILES"}
    variables = {
        **(read_project_variables(folder, env_files, lambda path: contents[_make_absolute(path)]) if env_files else {}),
        **{name: environment[name] for name in sorted(named & set(environment))},
        **({"COMPOSE_PROFILES": ",".join(profiles)} if profiles else {}),
    }
    contents |= {_make_absolute(path): path.read_bytes() for path in project.embedded if path.is_file()}
    mounts = [mount for service in project.document["services"].values() for mount in service.get("configs", ())]
    has_owners = any("uid" in mount or "gid" in mount for mount in mounts)
    beside = {
        path.relative_to(folder).as_posix(): _make_local_file_fields(path, data, with_owner=has_owners)
        for path, data in sorted(contents.items())
        if path.is_relative_to(folder) and path not in (first, folder / ".env")
    }
    directories = sorted(_make_absolute(path) for path in project.embedded if path.is_dir())
    empty = [path.relative_to(folder) for path in directories if path.is_relative_to(folder)]
    beside |= {f"{path.as_posix()}/": {"content": ""} for path in empty}
    return {
        "file": texts[first],
        "variables": decode_file(contents.get(folder / ".env", b"")),
        "environment": variables,
        "overrides": [path.relative_to(folder).as_posix() for path in others if path.is_relative_to(folder)],
        "files": beside,
    }


def write(files: ComposeFiles, folder: Path) -> list[Path]:
    """Write the files into `folder`, which must be empty or missing. Returns their paths. Raises OSError."""
    if folder.exists() and any(folder.iterdir()):
        raise FileExistsError(17, "expected an empty directory", str(folder))
    written_to = []
    for name, file in files.all.items():
        path = folder / name
        if name.endswith("/"):
            path.mkdir(parents=True, exist_ok=True)
            continue
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(file.data)
        path.chmod(int(file.get_access().mode, 8) | 0o400)
        written_to.append(path)
    return written_to


def _make_absolute(path: Path) -> Path:
    """Return the absolute path, without ``..``."""
    return Path(os.path.abspath(path))


def find_variable_names(text: str) -> Iterator[str]:
    """Yield the names of the variables that a file may use."""
    return (found[1] or found[2] for found in _VARIABLE_NAMES.finditer(text))


def _make_local_file_fields(path: Path, data: bytes, *, with_owner: bool) -> dict[str, Any]:
    """Return the non-default fields of a LocalFile.

    If only the file's owner differs from the default, it is included only if `with_owner` is true.
    """
    content, encoding = encode_as_text(data)
    file: dict[str, Any] = {"content": content}
    if encoding != "text":
        file["encoding"] = encoding
    if os.access(path, os.X_OK):
        file["executable"] = True
    if path.is_file():
        access, default = read_mode_and_owner(path), LocalFile(**file).get_access()
        if access.mode != default.mode or (with_owner and access != default):
            file["access"] = msgspec.to_builtins(access)
    return file
