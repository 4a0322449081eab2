"""Move aside the empty cluster that a fresh installation bootstrapped, to make way for a restore.

All functions block.
"""

import shutil
import tempfile
from pathlib import Path

from consensus.atomic_files import sync_directory
from consensus.store.state import State
from hivemind.cluster import known_peers
from hivemind.lifecycle import post_join
from hivemind.recovery import offline
from hivemind.recovery.restore_from_state_backup import MAKE_ROOM

_USER_TABLES = (
    *("apps", "jobs", "volumes", "kept_copies", "secrets", "config_files", "pipelines", "cluster_images"),
    *("cloud_machines", "addresses"),
)


def require_no_cluster_in_use(data_dir: Path) -> None:
    """Check that `data_dir` contains no cluster, or only an empty one. Its daemon may be running.

    Raises:
        ValueError: the cluster is in use.
        backup_file.BACKUP_ERRORS: its state cannot be read.
    """
    if not (data_dir / "raft").is_dir():
        if (data_dir / "identity").exists():
            raise ValueError(f"{data_dir} has a node without its log, which may have data: {MAKE_ROOM}")
        return
    if isinstance(post_join.load(data_dir), post_join.StartFromBackup):
        return  # The node of an earlier restore has never become ready.
    # Work on a copy: a running daemon locks its files, and must not be stopped until it is known to be unused.
    with tempfile.TemporaryDirectory() as folder:
        state = offline.replay(shutil.copytree(data_dir / "raft", Path(folder, "raft"))).state
    if uses := _list_nonempty_tables(state):
        raise ValueError(
            f"{data_dir} already has a cluster that is in use ({', '.join(uses)}): expected an empty server. To restore"
            " single stacks into it, use `hivemind backup restore STACK --from LOCATION`. If a restore is running here,"
            " `hivemind admin wait-restored` follows it"
        )


def _list_nonempty_tables(state: State) -> list[str]:
    tables = (*_USER_TABLES, "nodes") if len(state.nodes) > 1 else _USER_TABLES
    return [f"{name.replace('_', ' ')}: {len(rows)}" for name in tables if (rows := getattr(state, name))]


def move_unused_cluster_aside(data_dir: Path) -> None:
    """Move the files of an unused cluster into a new subfolder. The caller must hold the directory's lock.

    Raises ValueError if the cluster is in use, and `backup_file.BACKUP_ERRORS` if its state cannot be read.
    """
    require_no_cluster_in_use(data_dir)
    # This order ensures that `require_no_cluster_in_use` still accepts the directory after an interruption.
    names = ("identity", "membership", known_peers.FILE, "raft", post_join.FILE)
    if not (paths := [data_dir / name for name in names if (data_dir / name).exists()]):
        return
    folder = Path(tempfile.mkdtemp(prefix="before-restore-", dir=data_dir))
    for path in paths:
        path.rename(folder / path.name)
    sync_directory(data_dir)
