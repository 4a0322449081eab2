# Made from _async by scripts/sync_client.py; change it there.
"""The operations of restores."""

from collections.abc import Mapping, Sequence
from typing import Any

from hivemind.client import models
from hivemind.client._sync.operations import SyncOperations, given
from hivemind.client.address import path_part
from hivemind.client.answers import typed
from hivemind.client.models import Page, Scalar


class SyncRestoreMethods(SyncOperations):
    """The operations of restores."""

    def stack_restores(self, name: str, **query: Scalar) -> Page[models.RestoreDetail]:
        """List the retained restores of a stack, newest first."""
        return self.list_of(f"/stacks/{path_part(name)}/restores", "restores", models.RestoreDetail, query)

    def stack_restore(self, name: str, number: str) -> models.RestoreDetail:
        """Get a restore of a stack, with its progress or its result."""
        return typed(self.get(f"/stacks/{path_part(name)}/restores/{path_part(number)}"), models.RestoreDetail)

    def restore_stack(
        self,
        name: str,
        *,
        point: str | None = None,
        repository: Mapping[str, Any] | None = None,
        dry_run: bool | None = None,
        skip_migrations: bool | None = None,
        salvage: bool | None = None,
        host_paths: Sequence[str] | None = None,
        only_host_paths: bool | None = None,
        images: Mapping[str, str] | None = None,
        pull: bool | None = None,
        volumes: Sequence[str] | None = None,
    ) -> models.RestoreStarted:
        """Restore the specs, secrets and data of a stack or namespace from a recovery point.

        The stack does not have to exist. If it does, it keeps serving while the data is fetched. It is then stopped,
        replaced atomically, and started.
        """
        body = given(
            {
                "point": point,
                "repository": repository,
                "dry_run": dry_run,
                "skip_migrations": skip_migrations,
                "salvage": salvage,
                "host_paths": host_paths,
                "only_host_paths": only_host_paths,
                "images": images,
                "pull": pull,
                "volumes": volumes,
            }
        )
        return typed(self.post(f"/stacks/{path_part(name)}/restores", body), models.RestoreStarted)

    def undo_stack_restore(
        self, name: str, *, dry_run: bool | None = None, number: int | None = None
    ) -> models.RestoreStarted:
        """Undo the last restore of a stack, or cancel it if it has not replaced anything yet.

        An undo is itself a restore, which the next undo reverses.
        """
        body = given({"dry_run": dry_run, "number": number})
        return typed(self.post(f"/stacks/{path_part(name)}/restores/undo", body), models.RestoreStarted)
