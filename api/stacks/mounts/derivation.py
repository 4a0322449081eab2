"""Derives which sources a stack's volumes hold, from the files and mounts of a deploy that did not report that.

Versions before 0.9.0 stored only the files, and clients of those versions still do.
"""

import posixpath
from collections.abc import Mapping
from pathlib import Path, PurePosixPath

from msgspec.structs import replace

from api.formats.compose.files import ComposeFiles
from api.formats.compose.loader.loading import load
from api.formats.compose.loader.mounted_paths import spell_source
from api.formats.compose.loader.volumes_from import expand_volumes_from
from api.formats.compose.mounts.layout import derive_names
from api.formats.compose.translation import list_stack_specs
from api.stacks.mounts.container_paths import ContainerPath, make_container_path, map_spec_mounts
from api.views.stack import FOLDER_LABEL
from consensus.commands import RecordSources
from consensus.encoding.expansion_limits import ExpansionBudget
from consensus.model.mount_source import MountSource, spell_path_source
from consensus.queries.deploys.stack_rendering import find_rendering
from consensus.queries.mount_sources.source_homes import map_stack_volumes
from consensus.store.state import State

_FOLDER = Path("/_" * 64)
"""A folder that does not exist, and is deep enough for any source with ``..``."""


def derive_sources(state: State, stack: str, files: ComposeFiles) -> RecordSources:
    """Return the record of the mounted volumes whose mounts are in `files`. Blocks. Raises ComposeError."""
    rendering = find_rendering(state, stack)
    in_files = _map_file_sources(stack, files, {} if rendering is None else rendering.source.variables)
    volumes, found, unknown = map_stack_volumes(state, stack), dict[str, dict[str, MountSource]](), set[str]()
    for path, data in map_spec_mounts(list_stack_specs(state, stack), volumes).items():
        if data.volume not in volumes or volumes[data.volume].sources is not None or path not in in_files:
            continue
        source, own = in_files[path], found.setdefault(data.volume, {})
        if source is None:
            continue
        if source.startswith("/"):
            # It was inside the project's folder, which is not stored. The next deploy claims it by its name.
            unknown.add(data.volume)
            continue
        for each, sub_path in {source: data.sub_path, **_find_root(source, data.sub_path, data.volume)}.items():
            is_written = (each == source and not data.read_only) or (each in own and own[each].is_written)
            own[each] = replace(MountSource(path=each, sub_path=sub_path), is_written=is_written)
    for name, own in found.items():
        is_copy = volumes[name].type == "local" and FOLDER_LABEL in volumes[name].labels and not name.endswith(".ro")
        if is_copy and not any(each.is_written for each in own.values()):
            # Only a path that was writable once got such a volume.
            found[name] = {path: replace(each, is_written=True) for path, each in own.items()}
    sources = {name: tuple(own.values()) for name, own in found.items() if name not in unknown}
    return RecordSources(stack, sources, is_derived=True)


def _find_root(source: str, sub_path: str, volume: str) -> dict[str, str]:
    """Return {source: ""} for the folder that the volume was named after, which need not be mounted any more."""
    root = spell_path_source(posixpath.join(source, *[".."] * len(PurePosixPath(sub_path).parts)))
    return {root: ""} if sub_path and volume in derive_names(root) else {}


def _map_file_sources(stack: str, files: ComposeFiles, variables: Mapping[str, str]) -> dict[ContainerPath, str | None]:
    """Return the source of each mount in the files; None for one that is no bind mount."""
    contents = {_FOLDER / name: file for name, file in files.all.items()}

    def read(path: Path) -> bytes:
        if path not in contents:
            raise FileNotFoundError(2, "the file was not stored with the stack")
        return contents[path].data

    chosen = [_FOLDER / name for name in (files.main, *files.overrides)]
    project = load(chosen, read=read, environment=files.environment, name=stack, stack_variables=variables)
    services, _ = expand_volumes_from(project.document["services"], ExpansionBudget("`volumes_from`"))
    return {
        make_container_path(name, mount["target"]): spell_source(project, _FOLDER, mount)
        for name, service in services.items()
        for mount in service.get("volumes", ())
    }
