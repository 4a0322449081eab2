"""Create a new cluster from a backup of the replicated state. All functions block."""

import shutil
import time
from collections.abc import Callable, Iterable
from pathlib import Path

from msgspec import Struct
from msgspec.structs import replace

from api.auth.passwords import Argon2Hasher
from consensus.apply.draft import Draft
from consensus.model.cluster import Cluster
from consensus.model.overlay_network import Network
from consensus.raft import offline_tools
from consensus.replica import snapshot
from consensus.replica.backup_restore import convert_backup_snapshot
from consensus.store.state import State
from hivemind.lifecycle import post_join
from hivemind.lifecycle.cluster_init import ClusterInitResult, init_cluster
from hivemind.lifecycle.post_join import StartFromBackup
from hivemind.peer.identity import Identity
from hivemind.recovery import backup_file
from hivemind.recovery.missing_resources import (
    MissingResource,
    list_resources_lost_with_nodes,
    list_resources_tied_to_old_cluster,
    list_undecryptable_values,
)
from hivemind.system.interruptible import run_interruptible

MAKE_ROOM = (
    "expected an empty directory. Move its files elsewhere, except for `pool`, and delete none: they include volumes"
)


class RestoreSummary(Struct, frozen=True, kw_only=True):
    """A summary of a restored cluster.

    Attributes:
        date_s: the Unix time of the last change in the backup.
        admin_password: the new admin password, if one was generated.
        network: the cluster's address ranges and encryption, taken from the backup.
        unreadable: the values that the new cluster cannot decrypt.
        lacks: other resources that the backup does not restore.
    """

    cluster: str
    previous_cluster: str
    node_id: str
    index: int
    date_s: float
    apps: int
    users: int
    admin_password: str | None
    network: Network
    unreadable: list[MissingResource]
    lacks: list[MissingResource]


class InMemoryRestoredCluster(Struct, frozen=True):
    """A restored cluster that has not been written to disk yet.

    `before` is the state in the backup, and `image` holds the new cluster's initial state.
    """

    before: State
    image: snapshot.StateSnapshot
    identity: Identity
    admin_password: str | None

    @property
    def previous(self) -> Cluster:
        assert self.before.cluster is not None
        return self.before.cluster


def restore(
    file: Path, data_dir: Path, *, node_id: str, key_from: Path | None = None, reset_admin: bool = False
) -> RestoreSummary:
    """Create the first node of a new cluster in `data_dir`, with the state from the backup `file`.

    The new cluster gets its own CA, join token and epoch, and keeps the backup's settings.

    Args:
        key_from: the data directory of a member of the old cluster, or a copy of its `identity`. Its key decrypts the
            secrets in the backup. Without it, they are lost.
        reset_admin: whether to replace the backup's admin with one that has a new password.

    Raises:
        ValueError: the backup or `data_dir` cannot be used.
        StorageMisused, IdentityBroken, IdentityMissing, OSError
    """
    backup, image = backup_file.read_backup(file)
    if image.state.cluster is None:
        raise ValueError(f"{file}: its cluster was not bootstrapped yet, so there is nothing to restore")
    if (data_dir / "identity").exists():
        raise ValueError(f"{data_dir} already has a node: {MAKE_ROOM}")
    member_keys = () if key_from is None else Identity.load_from_data_dir_or_copy(key_from).member_keys
    new = bootstrap_from_backup(
        replace(image, index=backup.header.index), node_id, member_keys, reset_admin=reset_admin
    )
    write_first_node(new, data_dir, term=backup.header.term + 1, labels={})
    return summarize_restore(
        new, backup_file.find_backup_time_s(image), list_resources_lost_with_nodes(image.state, remaining=())
    )


def bootstrap_from_backup(
    image: snapshot.StateSnapshot,
    node_id: str,
    member_keys: tuple[bytes, ...],
    *,
    reset_admin: bool,
    rehearsal: bool = False,
    prepare: Callable[[Draft], None] | None = None,
) -> InMemoryRestoredCluster:
    """Bootstrap a new cluster in memory from a backup's state. See `convert_backup_snapshot`. Raises ValueError."""
    founding = run_interruptible(_init_new_cluster, node_id, member_keys)
    cluster = replace(founding.command.cluster, rehearsal=rehearsal)
    admin = founding.command.admin if reset_admin else None
    first = convert_backup_snapshot(image, cluster, admin=admin, time_s=time.time(), prepare=prepare)
    return InMemoryRestoredCluster(
        image.state, first, founding.identity, founding.admin_password if reset_admin else None
    )


def write_first_node(new: InMemoryRestoredCluster, data_dir: Path, *, term: int, labels: dict[str, str]) -> None:
    """Write the new cluster's first node to `data_dir`. Raises StorageMisused or OSError."""
    data_dir.mkdir(mode=0o700, parents=True, exist_ok=True)
    if isinstance(post_join.load(data_dir), StartFromBackup):
        # Clean up after an earlier restore that was interrupted, for example by a full disk. A completed one would have
        # an identity.
        shutil.rmtree(data_dir / "raft", ignore_errors=True)
    post_join.save(data_dir, StartFromBackup(new.previous.id, labels))
    offline_tools.create_cluster_from_snapshot(
        data_dir / "raft", new.identity.node_id, snapshot.encode(new.image), index=new.image.index, term=term
    )
    new.identity.save(data_dir)


def summarize_restore(new: InMemoryRestoredCluster, date_s: float, lost: Iterable[MissingResource]) -> RestoreSummary:
    return RestoreSummary(
        cluster=new.identity.cluster_id,
        previous_cluster=new.previous.id,
        node_id=new.identity.node_id,
        index=new.image.index - 1,
        date_s=date_s,
        apps=len(new.image.state.apps),
        users=len(new.image.state.users),
        admin_password=new.admin_password,
        network=new.previous.network,
        unreadable=list(list_undecryptable_values(new.before, new.identity.member_keys)),
        lacks=[*lost, *list_resources_tied_to_old_cluster(new.before)],
    )


async def _init_new_cluster(node_id: str, member_keys: tuple[bytes, ...]) -> ClusterInitResult:
    hasher = Argon2Hasher()
    return await init_cluster(
        node_id, admin_password=None, hash_password=hasher.hash, now_s=time.time(), member_keys=member_keys
    )
