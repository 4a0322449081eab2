"""Finds the pool's directory. It is always ``pool`` in the data directory, which the setting `pool_dir` makes a link.

So the engine's volumes keep their paths when the pool moves, and a disk that is not mounted shows as a broken link.
"""

from __future__ import annotations

from pathlib import Path

from consensus.durable import sync_directory

ROOT, FILE = "root", "pool.img"
_ELSEWHERE = "hivemind-pool"


class PoolElsewhere(Exception):
    """The setting does not name the place of the pool; the text is for the user."""


def find_directory(data_dir: Path) -> Path:
    """Return the pool's directory, which may not exist."""
    return data_dir.absolute() / "pool"


def choose_directory(data_dir: Path, pool_dir: Path | None) -> Path:
    """Return the directory that has the pool once a daemon has followed the setting."""
    return find_directory(data_dir) if pool_dir is None else pool_dir.absolute() / _ELSEWHERE


def may_have_data(directory: Path) -> bool:
    """Whether a pool was created in `directory`, or may have been on a disk that is not mounted now."""
    return is_detached(directory) or (directory / FILE).exists() or (directory / ROOT / "volumes").exists()


def is_detached(directory: Path) -> bool:
    """Whether `directory` is a link to a place that is missing."""
    return directory.is_symlink() and not directory.exists()


def follow_setting(data_dir: Path, pool_dir: Path | None) -> None:
    """Link the pool's directory into `pool_dir`. Without the setting, the pool stays where it is.

    Raises:
        PoolElsewhere: the pool is in another place, or `pool_dir` is no directory.
        OSError: the link cannot be made.
    """
    if pool_dir is None:
        return
    directory, wanted = find_directory(data_dir), choose_directory(data_dir, pool_dir)
    if directory.resolve() == wanted.resolve():
        return
    if not pool_dir.is_dir():
        raise PoolElsewhere(f"pool_dir: expected an existing directory, got {str(pool_dir)!r}")
    has_moved = is_detached(directory) and may_have_data(wanted)
    if may_have_data(directory) and not has_moved:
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
