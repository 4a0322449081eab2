"""Puts files of the project's folder into the project, because the nodes of a cluster do not have that folder.

- Secrets and configs get the contents of their files or variables.
- A bind mount of a file, or of a directory that all services mount read-only, becomes configs.
- Another bind mount below the folder becomes a volume, which begins with the files of the directory.

Other paths, such as ``/var/run/docker.sock``, are those of the nodes.
"""

from __future__ import annotations

import os
from collections.abc import Mapping
from itertools import islice
from pathlib import Path
from typing import Any

from msgspec.structs import replace

from api.formats.compose.loader.errors import ComposeError
from api.formats.compose.loader.inherited_volumes import inherit_volumes
from api.formats.compose.loader.loading import GROWTH, Project
from consensus.model.expansion import Allowance, TooLarge
from consensus.model.namespace import name_from
from consensus.model.versions import MAX_BYTES, written

_MOST_FILES = 200
_VALUES_PER_FILE = 20
"""What it costs to look at a file."""


def embed_local_files(project: Project, folder: Path) -> Project:
    """Return `project` without references to files below `folder`, or to those that it names relative to it.

    Raises:
        ComposeError: a file cannot be read or is too large, or a variable is missing.
    """
    try:
        project = _inherit_volumes(project)
        embedded = _Embedding(project, folder).project()
        Allowance(GROWTH).spend_tree(embedded.document)
    except TooLarge as error:
        raise ComposeError(f"the project has {error}") from None
    return embedded


def _inherit_volumes(project: Project) -> Project:
    """Write out `volumes_from` while files are still mounts, and before a deploy selects services."""
    services, notes = inherit_volumes(project.document["services"], Allowance(GROWTH))
    warnings = (*project.warnings, *map(": ".join, notes))
    return replace(project, document={**project.document, "services": services}, warnings=warnings)


class _Embedding:
    def __init__(self, project: Project, folder: Path) -> None:
        self._project = project
        self._folder = folder
        self._allowance = Allowance(GROWTH)
        self._configs: dict[str, Any] = {}
        self._volumes: dict[str, Any] = {}
        self._paths: dict[str, Path] = {}
        self._folders: dict[str, Path] = {}
        self._embedded: set[Path] = set()
        self._warnings: list[str] = []
        mounts = [mount for service in project.document["services"].values() for mount in service.get("volumes", ())]
        self._written = {
            Path(mount["source"]) for mount in mounts if mount["type"] == "bind" and not mount.get("read_only")
        }

    def project(self) -> Project:
        document = self._project.document
        for kind in ("secrets", "configs"):
            contents = {
                name: self._embed_content(f"{kind}.{name}", item) for name, item in document.get(kind, {}).items()
            }
            document = {**document, kind: contents}
        services = {name: self._embed_service(name, service) for name, service in document["services"].items()}
        return Project(
            name=self._project.name,
            document={
                **document,
                "services": services,
                "configs": {**document["configs"], **self._configs},
                "volumes": {**document.get("volumes", {}), **self._volumes},
            },
            warnings=(*self._project.warnings, *dict.fromkeys(self._warnings)),
            folders=self._folders,
            embedded=frozenset(self._embedded),
        )

    def _embed_content(self, place: str, item: Mapping[str, Any]) -> dict[str, Any]:
        rest = {key: value for key, value in item.items() if key not in ("file", "environment")}
        if "file" in item:
            if place.startswith("configs."):
                self._embedded.add(Path(item["file"]))
            return {**rest, **self._embed(place, Path(item["file"]))}
        if "environment" in item:
            value = self._project.variables.get(item["environment"])
            if value is None:
                raise ComposeError(f"{place}.environment: the variable {item['environment']} is not set")
            return {**rest, "content": value}
        return rest

    def _embed_service(self, name: str, service: Mapping[str, Any]) -> dict[str, Any]:
        mounts, configs = [], list(service.get("configs", ()))
        for i, mount in enumerate(service.get("volumes", ())):
            source = Path(mount.get("source") or "/")
            local = source.is_relative_to(self._folder) or source in self._project.beside
            if mount["type"] != "bind" or not local:
                mounts.append(mount)
                continue
            place = f"services.{name}.volumes[{i}]"
            if source.is_file():
                configs.append(self._add_config(place, source, mount["target"]))
            elif (files := self._list_files(source)) is not None:
                configs += [
                    self._add_config(place, file, f"{mount['target']}/{file.relative_to(source)}") for file in files
                ]
            else:
                mounts.append(self._add_volume(source, mount))
        changed = {"volumes": mounts, "configs": configs}
        return {**service, **{key: value for key, value in changed.items() if value or key in service}}

    def _list_files(self, folder: Path) -> list[Path] | None:
        """Return the files of a folder that can be configs; None if it must be a volume."""
        if folder in self._written or not folder.is_dir():
            return None
        files = list(islice((file for file in folder.rglob("*") if file.is_file()), _MOST_FILES + 1))
        self._allowance.spend(values=len(files) * _VALUES_PER_FILE)
        if 0 < len(files) <= _MOST_FILES and sum(file.stat().st_size for file in files) <= MAX_BYTES:
            return sorted(files)
        if files:
            self._warnings.append(f"{folder} is large: it is copied to a volume once, and later changes are not")
        return None

    def _add_config(self, place: str, file: Path, target: str) -> dict[str, Any]:
        name = self._make_name("configs", file)
        self._embedded.add(file)
        self._allowance.spend(size=len(target), values=_VALUES_PER_FILE)
        if name not in self._configs:
            self._configs[name] = self._embed(place, file)
        return {"source": name, "target": target, "mode": "0555" if os.access(file, os.X_OK) else "0444"}

    def _embed(self, place: str, file: Path) -> dict[str, str]:
        data = _read(place, file)
        self._allowance.spend(size=len(data), values=_VALUES_PER_FILE)
        return _encode_text(data)

    def _add_volume(self, source: Path, mount: Mapping[str, Any]) -> dict[str, Any]:
        name = self._make_name("volumes", source)
        self._volumes[name] = {}
        if source.is_dir() and any(source.iterdir()):
            self._folders[name] = source
        return {
            **{key: value for key, value in mount.items() if key != "bind"},
            "type": "volume",
            "source": name,
            "volume": {},
        }

    def _make_name(self, kind: str, path: Path) -> str:
        """Name a file ``./proxy/nginx.conf`` ``proxy.nginx.conf``, with a hash if the project declares something of
        that name."""
        parts = Path(os.path.relpath(path, self._folder)).parts
        text = ".".join(part for part in parts if part != "..") or "folder"
        name = name_from(text)
        if name in map(str.lower, self._project.document.get(kind, {})):
            name = name_from(f"./{text}")
        other = self._paths.setdefault(name, path)
        if other != path:
            raise ComposeError(f"{other} and {path} would both be called {name!r} in the cluster: rename one")
        return name


def _read(place: str, file: Path) -> bytes:
    try:
        with file.open("rb") as opened:
            data = opened.read(MAX_BYTES + 1)
    except OSError as error:
        raise ComposeError(f"{place}: {file}: {error.strerror}") from None
    if len(data) > MAX_BYTES:
        raise ComposeError(f"{place}: {file}: expected {MAX_BYTES // 1024} KiB at most; use a volume")
    return data


def _encode_text(data: bytes) -> dict[str, str]:
    text, encoding = written(data)
    return {"content": text} if encoding == "text" else {"content": text, "encoding": encoding}
