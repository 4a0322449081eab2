"""Stands in for the secret and config files of a stopped container, which are gone after a reboot or with its task.

Docker mounts a container's files in order to read any of them, and fails if the source of a mount is missing.
"""

from collections.abc import Iterable, Iterator, Mapping
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

from runtime.engine.base import Mount

_FOLDER_MODE = 0o711


def map_source_kinds(mounts: Iterable[Mount]) -> dict[str, bool]:
    """Return whether each source of the delivered `mounts` is a directory."""
    return {mount.source: Path(mount.source).is_dir() for mount in mounts}


@contextmanager
def provide_placeholders(sources: Mapping[str, bool]) -> Iterator[None]:
    """Create the missing ones of the `sources` from `map_source_kinds`, empty, for the block. Raises OSError."""
    with ExitStack() as stack:
        for source, is_folder in sources.items():
            for path in (*reversed(Path(source).parents), Path(source)):
                if path.exists():
                    continue
                if is_folder or path != Path(source):
                    path.mkdir(mode=_FOLDER_MODE)
                else:
                    path.touch(exist_ok=False)
                stack.callback(_remove_if_empty, path)
        yield


def _remove_if_empty(path: Path) -> None:
    # Meanwhile, the daemon may have removed the task's folder, or written real files there.
    with suppress(OSError):
        if path.is_dir():
            path.rmdir()
        elif not path.stat().st_size:
            path.unlink()
