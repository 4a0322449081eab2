"""Locates the storage pool's directory.

Its path is always ``pool`` in the data directory. The setting `pool_dir` turns that path into a symbolic link to
another disk. The engine's volumes therefore keep their paths when the pool moves, and an unmounted disk shows up as a
broken link.
"""

from pathlib import Path

from consensus.atomic_files import sync_directory

ROOT, FILE = "root", "pool.img"
_EXTERNAL_DIR_NAME = "hivemind-pool"


class PoolElsewhere(Exception):
    """The setting `pool_dir` does not match the pool's actual location. The message is shown to the user."""


def get_pool_directory(data_dir: Path) -> Path:
    """Return the pool's directory, which may not exist."""
    return data_dir.absolute() / "pool"


def get_configured_pool_directory(data_dir: Path, pool_dir: Path | None) -> Path:
    """Return the directory that holds the pool once the daemon has applied the setting `pool_dir`."""
    return get_pool_directory(data_dir) if pool_dir is None else pool_dir.absolute() / _EXTERNAL_DIR_NAME


def pool_may_exist(directory: Path) -> bool:
    """Return whether a pool exists in `directory`, or might exist on a disk that is currently unmounted."""
    return is_broken_link(directory) or (directory / FILE).exists() or (directory / ROOT / "volumes").exists()


def is_broken_link(directory: Path) -> bool:
    """Return whether `directory` is a broken symbolic link."""
    return directory.is_symlink() and not directory.exists()


def link_pool_directory(data_dir: Path, pool_dir: Path | None) -> None:
    """Make the pool's directory a link into `pool_dir`. Without the setting, the pool stays where it is.

    Raises:
        PoolElsewhere: the pool is in another location, or `pool_dir` is not a directory.
        OSError: the link cannot be created.
    """
    if pool_dir is None:
        return
    directory, wanted = get_pool_directory(data_dir), get_configured_pool_directory(data_dir, pool_dir)
    if directory.resolve() == wanted.resolve():
        return
    if not pool_dir.is_dir():
        raise PoolElsewhere(f"pool_dir: expected an existing directory, got {str(pool_dir)!r}")
    has_moved = is_broken_link(directory) and pool_may_exist(wanted)
    if pool_may_exist(directory) and not has_moved:
        raise PoolElsewhere(
            f"pool_dir: this node's storage pool is in {directory.resolve()}; move it to {wanted} first"
            " (`hivemind help storage-pool` has the steps)"
        )
    wanted.mkdir(mode=0o700, exist_ok=True)
    sync_directory(pool_dir)
    if directory.is_symlink():
        directory.unlink()
    for empty in (directory / ROOT, directory):
        if empty.exists():
            empty.rmdir()
    directory.symlink_to(wanted)
    sync_directory(data_dir)
