"""Begins a new cluster with a backup. All functions block."""

from __future__ import annotations

import shutil
import time
from pathlib import Path

from msgspec import Struct

from api.auth.passwords import Argon2Hasher
from consensus.model.network import Network
from consensus.raft import offline
from consensus.replica import snapshot
from consensus.replica.restoring import restore_image
from hivemind.interruptible import run_interruptible
from hivemind.lifecycle import first_steps
from hivemind.lifecycle.first_steps import StartFromBackup
from hivemind.lifecycle.founding import Founding, found_cluster
from hivemind.peer.identity import Identity
from hivemind.recovery import backup_file
from hivemind.recovery.lacks import Lack, list_lost_with_identity, list_lost_with_nodes, list_unreadable


class Restoration(Struct, frozen=True, kw_only=True):
    """The new cluster.

    Attributes:
        date_s: the Unix time of the last change in the backup.
        admin_password: set where a new one was generated.
        network: its address ranges and encryption, which are those of the backup.
        unreadable: the values that it cannot decrypt.
        lacks: what else a backup does not bring back.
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
    unreadable: list[Lack]
    lacks: list[Lack]


def restore(
    file: Path, data_dir: Path, *, node_id: str, key_from: Path | None = None, reset_admin: bool = False
) -> Restoration:
    """Creates in `data_dir` the first node of a new cluster, whose state is that of the backup.

    The new cluster has its own CA, join token and epoch, and the settings of the backup.

    Args:
        key_from: the data-dir of a member of the old cluster, or a copy of its `identity`. Its key opens the secrets
            that are sealed in the backup; without it they are lost.
        reset_admin: replaces the admin of the backup by one with a new password.

    Raises:
        ValueError: the backup or `data_dir` cannot be used.
        StorageMisused, IdentityBroken, IdentityMissing, OSError
    """
    backup, image = backup_file.read(file)
    before = image.state.cluster
    if before is None:
        raise ValueError(f"{file}: its cluster was not founded yet, so there is nothing to restore")
    if (data_dir / "identity").exists():
        raise ValueError(f"{data_dir} already has a node: expected an empty directory")
    member_keys = () if key_from is None else Identity.load_copy(key_from).member_keys
    founding = run_interruptible(_found, node_id, member_keys)
    cluster = founding.command.cluster
    admin = founding.command.admin if reset_admin else None
    state, date_s = image.state, backup_file.find_date_s(image)
    image = restore_image(image, cluster, admin=admin, time_s=time.time())
    data_dir.mkdir(mode=0o700, parents=True, exist_ok=True)
    if isinstance(first_steps.load(data_dir), StartFromBackup):
        # An earlier restore was interrupted, such as by a full disk: a whole one has an identity.
        shutil.rmtree(data_dir / "raft", ignore_errors=True)
    first_steps.save(data_dir, StartFromBackup(before.id))
    offline.begin(
        data_dir / "raft", node_id, snapshot.encode(image), index=backup.header.index + 1, term=backup.header.term + 1
    )
    founding.identity.save(data_dir)
    return Restoration(
        cluster=cluster.id,
        previous_cluster=before.id,
        node_id=node_id,
        index=backup.header.index,
        date_s=date_s,
        apps=len(image.state.apps),
        users=len(image.state.users),
        admin_password=founding.admin_password if reset_admin else None,
        network=before.network,
        unreadable=list(list_unreadable(state, founding.identity.member_keys)),
        lacks=[*list_lost_with_nodes(state, remaining=()), *list_lost_with_identity(state)],
    )


async def _found(node_id: str, member_keys: tuple[bytes, ...]) -> Founding:
    hasher = Argon2Hasher()
    return await found_cluster(
        node_id, admin_password=None, hash_password=hasher.hash, now_s=time.time(), member_keys=member_keys
    )
