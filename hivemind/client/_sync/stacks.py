# Made from _async by scripts/sync_client.py; change it there.
"""The operations of stacks."""

from collections.abc import Mapping, Sequence
from typing import Any

from hivemind.client import models
from hivemind.client._sync.operations import SyncOperations, given
from hivemind.client.address import path_part
from hivemind.client.answers import typed
from hivemind.client.models import Page, Scalar


class SyncStackMethods(SyncOperations):
    """The operations of stacks."""

    def stacks(self, **query: Scalar) -> Page[models.Stack]:
        """List the stacks that you may see."""
        return self.list_of("/stacks", "stacks", models.Stack, query)

    def stack(self, name: str) -> models.StackDetail:
        """Get a stack with its apps."""
        return typed(self.get(f"/stacks/{path_part(name)}"), models.StackDetail)

    def deploy_stack(
        self,
        name: str,
        compose: Mapping[str, Any],
        *,
        source: models.ComposeFiles | None = None,
        decrypted: Sequence[Mapping[str, Any]] | None = None,
        variables: Mapping[str, str] | None = None,
        prune: bool | None = None,
        pull: bool | None = None,
        dry_run: bool | None = None,
        stage: str | None = None,
        atomic: bool | None = None,
        timeout: float | None = None,
        restart: Sequence[str] | None = None,
        adopt: bool | None = None,
        adopt_options: Mapping[str, Any] | None = None,
        mount_facts: Mapping[str, Any] | None = None,
    ) -> models.Stack:
        """Deploy a Compose project as a stack, creating, updating and deleting objects to match its files.

        All objects change in one transaction. Each changed app is then rolled out according to its update strategy.
        Services that were stopped, or have exited or failed, start again. With `atomic`, the cluster either
        completes the deploy or rolls it back.
        """
        body = given(
            {
                "compose": compose,
                "source": source,
                "decrypted": decrypted,
                "variables": variables,
                "prune": prune,
                "pull": pull,
                "dry_run": dry_run,
                "stage": stage,
                "atomic": atomic,
                "timeout": timeout,
                "restart": restart,
                "adopt": adopt,
                "adopt_options": adopt_options,
                "mount_facts": mount_facts,
            }
        )
        return typed(self.put(f"/stacks/{path_part(name)}", body), models.Stack)

    def read_compose_file(
        self,
        name: str,
        file: str,
        *,
        variables: str | None = None,
        environment: Mapping[str, str] | None = None,
        overrides: Sequence[str] | None = None,
        files: Mapping[str, Mapping[str, Any]] | None = None,
    ) -> models.Compose:
        """Parse a Compose file without deploying it."""
        body = given(
            {"file": file, "variables": variables, "environment": environment, "overrides": overrides, "files": files}
        )
        return typed(self.post(f"/stacks/{path_part(name)}/compose", body), models.Compose)

    def revert_stack(
        self,
        name: str,
        *,
        checkpoint: str | None = None,
        failed: Sequence[str] | None = None,
        keep_secrets: bool | None = None,
    ) -> models.Stack:
        """Roll back the apps, jobs and network policies that the last deploy has changed.

        The data in volumes stays as it is. Without `failed`, a second request undoes the first rollback.
        """
        body = given({"checkpoint": checkpoint, "failed": failed, "keep_secrets": keep_secrets})
        return typed(self.post(f"/stacks/{path_part(name)}/revert", body), models.Stack)

    def stop_stack(self, name: str) -> models.Stack:
        """Stop all apps of a stack. Their settings and replica counts are kept for the next start.

        The stack's scheduled jobs are suspended, and their runs are stopped.
        """
        return typed(self.post(f"/stacks/{path_part(name)}/stop"), models.Stack)

    def start_stack(self, name: str) -> models.Stack:
        """Start a stack's stopped, exited and failed apps in dependency order.

        Its scheduled jobs resume, unless its files suspend them.
        """
        return typed(self.post(f"/stacks/{path_part(name)}/start"), models.Stack)

    def restart_stack(self, name: str) -> models.Stack:
        """Replace the replicas of all apps of a stack, and start the apps and schedules that were stopped."""
        return typed(self.post(f"/stacks/{path_part(name)}/restart"), models.Stack)

    def stack_file(self, name: str, *, settings: bool = False) -> models.ComposeFiles:
        """Get the Compose file of a stack's last deploy, with its accompanying files and variables."""
        return typed(self.get(f"/stacks/{path_part(name)}/file", settings=settings), models.ComposeFiles)

    def delete_stack(self, name: str, *, volumes: bool = False, secrets: bool = False) -> models.Done:
        """Delete a stack's apps, jobs and stored Compose file. By default, its other objects are kept.

        A stack deployed from git is disconnected from its repository, and its network policies and Helm release are
        deleted too. For a cloned stack, the apps and jobs that were copied with it are also deleted. For a stack
        that consists only of settings, the settings are deleted.
        """
        return typed(self.delete(f"/stacks/{path_part(name)}", volumes=volumes, secrets=secrets), models.Done)

    def resolve_mounts(
        self,
        name: str,
        mounts: Sequence[Mapping[str, Any]],
        *,
        folder: str | None = None,
        sources: Mapping[str, Mapping[str, Any]] | None = None,
        declared: Sequence[str] | None = None,
        can_copy: bool | None = None,
        adopts: bool | None = None,
        origins: Mapping[str, Any] | None = None,
    ) -> models.ResolvedMounts:
        """Resolve the bind mounts of a Compose project to the volumes that hold their data. Nothing is changed.

        The response is 409, with `next_steps`, if a deploy would strand or split written data.
        """
        body = given(
            {
                "mounts": mounts,
                "folder": folder,
                "sources": sources,
                "declared": declared,
                "can_copy": can_copy,
                "adopts": adopts,
                "origins": origins,
            }
        )
        return typed(self.post(f"/stacks/{path_part(name)}/mounts", body), models.ResolvedMounts)

    def bind_source(
        self, name: str, source: str, volume: str, *, sub_path: str | None = None, create: bool | None = None
    ) -> models.Done:
        """Give a source of a stack's files the data in a volume, from the next deploy on. No data is moved."""
        body = given({"source": source, "volume": volume, "sub_path": sub_path, "create": create})
        return typed(self.post(f"/stacks/{path_part(name)}/sources", body), models.Done)

    def separate_source(self, name: str, source: str, *, stack: str | None = None) -> models.Done:
        """Let a source go on without a volume's data, although a deploy would otherwise be refused. No data is
        deleted.
        """
        body = given({"source": source, "stack": stack})
        return typed(self.post(f"/volumes/{path_part(name)}/separations", body), models.Done)
