"""Repairs a stack backup's databases that were writing outside their volumes when it was taken.

That happens when a secret variable has changed a database's data directory.
"""

from msgspec.structs import replace

from consensus.model.app_spec import AppSpec
from consensus.model.misplaced_data_directory import (
    find_misplaced_directory,
    has_secret_in_data_directory,
    restore_original_path,
)
from consensus.model.mounts import DataMount
from consensus.model.side_container import SideContainer
from consensus.model.stack_backup_contents import StackContents


def repair_data_directories(contents: StackContents) -> tuple[StackContents, list[str]]:
    """Return `contents` with the original data directories restored, and a warning for each one repaired."""
    warnings: list[str] = []

    def read(mount: DataMount) -> bytes:
        saved = contents.secrets.get(mount.name)
        return b"" if saved is None else saved.get_version_value(mount.used_version)

    def repair[C: (AppSpec, SideContainer)](container: C) -> C:
        if (found := find_misplaced_directory(container, read)) is None:
            return container
        warnings.append(
            f"{container.name} wrote outside its volume when this data was saved, so its writes since a secret variable"
            f" moved it may be missing; it uses {found.original} again"
        )
        return restore_original_path(container, found)

    damaged = {name: spec for name, spec in contents.apps.items() if has_secret_in_data_directory(spec)}
    apps = {name: repair(spec).map_side_containers(repair) for name, spec in damaged.items()}
    return replace(contents, apps={**contents.apps, **apps}), warnings
