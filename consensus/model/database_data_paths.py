"""Knowledge of where official database images write their data, used to detect misplaced volume mounts.

The images are recognised by their `VOLUME` paths.
"""

import posixpath

from consensus.model.app_spec import AppSpec
from consensus.model.mounts import normalize_path
from consensus.model.side_container import SideContainer

_POSTGRES = ("/var/lib/postgresql", "/var/lib/postgresql/data")
"""The `VOLUME` paths of the PostgreSQL image: from version 18 on, and before version 18."""
_MONGO_CONFIG = "/data/configdb"
_DATA_PATHS = (*_POSTGRES, "/var/lib/mysql", "/data/db")


def is_volume_path_unused(container: AppSpec | SideContainer, path: str) -> bool:
    """Return whether the server writes no data to its image's `VOLUME` at `path`."""
    words = list_command_words(container)
    if path == _MONGO_CONFIG:
        # Only the config server of a sharded MongoDB cluster uses this path.
        return not any("--configsvr" in word or path in word for word in words)
    if path in _POSTGRES and (own := container.env.get("PGDATA", "")).startswith("/"):
        is_mounted = any(
            is_within(own, each) and not is_within(path, each) for each, _ in list_writable_mounts(container)
        )
        return is_mounted or not is_within(own, path)
    return False


def find_misplaced_mount(container: AppSpec | SideContainer, path: str) -> tuple[str, str] | None:
    """Find a mount that seems intended for the data at `path`, but would receive none of it.

    Returns (mount path, source), or None.
    """
    if path not in _DATA_PATHS:
        return None
    settings = " ".join([*list_command_words(container), *container.env.values()])
    for mount_path, source in list_writable_mounts(container):
        is_inside = mount_path == posixpath.join(path, "data") and mount_path not in settings
        if is_inside or mount_path == posixpath.dirname(path):
            return mount_path, source
    return None


def list_writable_mounts(container: AppSpec | SideContainer) -> list[tuple[str, str]]:
    volumes = [(normalize_path(each.mount_path), each.name) for each in container.volumes if not each.read_only]
    return [
        *volumes,
        *((normalize_path(each.mount_path), each.host_path) for each in container.binds if not each.read_only),
    ]


def list_command_words(container: AppSpec | SideContainer) -> list[str]:
    return [*(container.entrypoint or ()), *(container.command or ()), *(container.args or ())]


def is_within(path: str, folder: str) -> bool:
    return f"{normalize_path(path)}/".startswith(f"{folder.rstrip('/')}/")
