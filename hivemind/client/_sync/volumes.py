# Made from _async by scripts/sync_client.py; change it there.
"""The operations of volumes."""

from collections.abc import Mapping, Sequence
from typing import Any

from hivemind.client import models
from hivemind.client._sync.operations import SyncOperations, given
from hivemind.client.address import path_part
from hivemind.client.answers import typed
from hivemind.client.models import Page, Scalar


class SyncVolumeMethods(SyncOperations):
    """The operations of volumes."""

    def volumes(self, **query: Scalar) -> Page[models.Volume]:
        """List the volumes."""
        return self.list_of("/volumes", "volumes", models.Volume, query)

    def volume(self, name: str) -> models.Volume:
        """Get a volume."""
        return typed(self.get(f"/volumes/{path_part(name)}"), models.Volume)

    def create_volume(
        self,
        name: str,
        *,
        size: str | int | None = None,
        type: str = "local",
        labels: Mapping[str, str] = {},
        **options: Any,
    ) -> models.Done:
        """Create a volume."""
        body = given({"name": name, "size": size, "type": type, "labels": labels, **options})
        return typed(self.post("/volumes/create", body), models.Done)

    def delete_volume(self, name: str, *, force: bool = False) -> models.Done:
        """Delete a volume. With `force`, even if containers still use it."""
        return typed(self.post("/volumes/delete", {"name": name, "force": force}), models.Done)

    def update_volume(
        self,
        name: str,
        *,
        copies: int | None = None,
        pooled: bool | None = None,
        max_loss: str | int | float | None = None,
        failover: str | None = None,
        size: str | int | None = None,
        sync_interval: str | int | float | None = None,
    ) -> models.Done:
        """Update the replica count, failover policy or size of a local volume.

        Data that is not in the storage pool yet moves there when replication is enabled, which restarts its apps
        once.
        """
        body = given(
            {
                "copies": copies,
                "pooled": pooled,
                "max_loss": max_loss,
                "failover": failover,
                "size": size,
                "sync_interval": sync_interval,
            }
        )
        return typed(self.patch(f"/volumes/{path_part(name)}", body), models.Done)

    def promote_volume(self, name: str, *, node: str | None = None, dry_run: bool | None = None) -> models.Promotion:
        """Promote a volume replica to writer, after the volume's node has failed or lost the data.

        Writes that were not yet replicated are lost. Volumes that are replicated together with this one are promoted
        too. The request returns as soon as the promotion is recorded.
        """
        body = given({"node": node, "dry_run": dry_run})
        return typed(self.post(f"/volumes/{path_part(name)}/promote", body), models.Promotion)

    def volume_usage(self, name: str) -> models.VolumeUsage:
        """Get the size of the data in a volume."""
        return typed(self.get(f"/volumes/{path_part(name)}/usage"), models.VolumeUsage)

    def restore_volume_from(
        self,
        name: str,
        schedule: str,
        *,
        backup: str | None = None,
        node: str | None = None,
        require_undo: bool | None = None,
    ) -> models.VolumeData:
        """Restore a volume from a scheduled backup, by default the newest.

        Restoring an archive requires that no container mounts the volume. A database dump is loaded by running a
        command in the app's container, so the app must be running.
        """
        body = given({"schedule": schedule, "backup": backup, "node": node, "require_undo": require_undo})
        return typed(self.post(f"/volumes/{path_part(name)}/restore", body), models.VolumeData)

    def reset_volume(self, name: str) -> models.Done:
        """Reset a volume to empty, for when its data is missing or its node is offline. No data is deleted."""
        return typed(self.post(f"/volumes/{path_part(name)}/reset"), models.Done)

    def clone_volume(self, name: str, new_name: str, *, labels: Mapping[str, str] = {}) -> models.VolumeData:
        """Copy a volume to a new one on the same node."""
        body = {"name": new_name, "labels": labels}
        return typed(self.post(f"/volumes/{path_part(name)}/clone", body), models.VolumeData)

    def volume_snapshots(self, name: str, **query: Scalar) -> Page[models.Volume]:
        """List the snapshots of a volume, oldest first."""
        return self.list_of(f"/volumes/{path_part(name)}/snapshots", "snapshots", models.Volume, query)

    def snapshot_volume(self, name: str, snapshot_name: str, *, labels: Mapping[str, str] = {}) -> models.VolumeData:
        """Take a snapshot of a volume."""
        body = {"name": snapshot_name, "labels": labels}
        return typed(self.post(f"/volumes/{path_part(name)}/snapshots", body), models.VolumeData)

    def roll_back_volume(self, name: str, snapshot: str) -> models.VolumeData:
        """Restore a volume to one of its snapshots."""
        return typed(self.post(f"/volumes/{path_part(name)}/rollback", {"snapshot": snapshot}), models.VolumeData)

    def move_volume(self, name: str, node: str) -> models.VolumeData:
        """Move a volume to another node. The request returns when the move is complete.

        A volume in the storage pool moves while its apps run, together with the volumes that are mounted with it,
        and the move continues if the request ends. Any other volume must not be mounted by a container.

        A hostpath volume with a node can move only if that node is lost or removed. Nothing is copied, so its
        directory must exist. The users of that directory in all stacks follow, and `warnings` name those that stay.
        """
        return typed(self.post(f"/volumes/{path_part(name)}/move", {"node": node}), models.VolumeData)

    def move_host_path(self, path: str, node: str) -> models.HostPathMoved:
        """Let the apps and jobs of all stacks use a host path, and the paths inside it, on another node.

        Nothing is copied, so the path must exist there. Its users on available nodes must be stopped.
        """
        return typed(self.post("/host-paths/move", {"path": path, "node": node}), models.HostPathMoved)

    def cancel_volume_move(self, name: str) -> models.Done:
        """Cancel the move of a volume in the storage pool.

        The volume stays on its current node, and any apps that the move had stopped restart there.
        """
        return typed(self.delete(f"/volumes/{path_part(name)}/move"), models.Done)

    def share_volume(
        self, name: str, *, node: str | None = None, accept_losses: bool | None = None, dry_run: bool | None = None
    ) -> models.SharedVolume:
        """Make the folder from which a volume was deployed its live data, so that other projects can mount it.

        The folder must be on a node. The volume's containers stop while its files are copied there, and the volume
        becomes a hostpath volume. Its previous data and all files that differ are kept. Repeating an interrupted
        request finishes it.
        """
        body = given({"node": node, "accept_losses": accept_losses, "dry_run": dry_run})
        return typed(self.post(f"/volumes/{path_part(name)}/share", body), models.SharedVolume)

    def preview_replacement(
        self,
        name: str,
        *,
        by: str | None = None,
        schedule: str | None = None,
        backup: str | None = None,
        node: str | None = None,
        snapshot: str | None = None,
        kept_copy: str | None = None,
    ) -> models.Replacement:
        """Preview which data a restore, rollback, reset or undo would replace, and whether it would be retained.

        Nothing is changed.
        """
        return typed(
            self.get(
                f"/volumes/{path_part(name)}/replacement",
                by=by,
                schedule=schedule,
                backup=backup,
                node=node,
                snapshot=snapshot,
                kept_copy=kept_copy,
            ),
            models.Replacement,
        )

    def undo_volume(self, name: str, *, kept_copy: str | None = None) -> models.Done:
        """Undo the last restore, rollback or reset of a volume, or the last deploy of a folder into it.

        Outside the storage pool, the undo of a deploy reverts only the files that the deploy changed. The volume's
        apps restart with the previous data. The current data is retained as well, so a second undo returns to it.
        """
        body = given({"kept_copy": kept_copy})
        return typed(self.post_and_wait(f"/volumes/{path_part(name)}/undo", body), models.Done)

    def kept_copies(self, **query: Scalar) -> Page[models.KeptCopy]:
        """List the kept copies of volumes, oldest first."""
        return self.list_of("/kept-copies", "kept_copies", models.KeptCopy, query)

    def kept_copy(self, copy_id: str) -> models.KeptCopy:
        """Get a kept copy."""
        return typed(self.get(f"/kept-copies/{path_part(copy_id)}"), models.KeptCopy)

    def kept_files(self, copy_id: str, *, under: str | None = None) -> models.KeptFileList:
        """List the changes in a kept copy that were not replicated before the failover."""
        return typed(self.get(f"/kept-copies/{path_part(copy_id)}/files", under=under), models.KeptFileList)

    def recover_kept_files(self, copy_id: str, *, paths: Sequence[str] | None = None) -> models.RecoveredFiles:
        """Recover missing files from a kept copy.

        Files that exist only in the copy are copied back into its volume, which may be in use. No file is
        overwritten.
        """
        body = given({"paths": paths})
        return typed(self.post(f"/kept-copies/{path_part(copy_id)}/recover", body), models.RecoveredFiles)

    def restore_kept_copy(self, copy_id: str, *, volume: str | None = None) -> models.Done:
        """Restore a volume from a kept copy.

        The volume is restored on the copy's node. Its current data is retained as a new kept copy.
        """
        body = given({"volume": volume})
        return typed(self.post(f"/kept-copies/{path_part(copy_id)}/restore", body), models.Done)

    def delete_kept_copy(self, copy_id: str) -> models.Done:
        """Delete a kept copy. If its node is offline, the data is removed when the node returns."""
        return typed(self.delete(f"/kept-copies/{path_part(copy_id)}"), models.Done)
