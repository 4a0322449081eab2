# Made from _async by scripts/sync_client.py; change it there.
"""The operations of manifests."""

from collections.abc import Mapping, Sequence
from typing import Any

from hivemind.client import models
from hivemind.client._sync.operations import SyncOperations, given
from hivemind.client.answers import typed


class SyncManifestMethods(SyncOperations):
    """The operations of manifests."""

    def apply_manifests(
        self,
        objects: Sequence[Mapping[str, Any]],
        *,
        namespace: str | None = None,
        dry_run: bool | None = None,
        stage: str | None = None,
        atomic: bool | None = None,
        timeout: float | None = None,
    ) -> models.Manifests:
        """Apply Kubernetes manifests.

        Creates or updates the apps, jobs, volumes, secrets and config files that they describe, in one atomic
        change. Each app is then rolled out according to its update strategy.
        """
        body = given(
            {
                "objects": objects,
                "namespace": namespace,
                "dry_run": dry_run,
                "stage": stage,
                "atomic": atomic,
                "timeout": timeout,
            }
        )
        return typed(self.post("/manifests", body), models.Manifests)

    def delete_manifests(
        self, objects: Sequence[Mapping[str, Any]], *, namespace: str | None = None, volumes: bool | None = None
    ) -> models.UnwantedManifests:
        """Delete the apps, jobs, secrets and config files that Kubernetes manifests describe."""
        body = given({"objects": objects, "namespace": namespace, "volumes": volumes})
        return typed(self.post("/manifests/delete", body), models.UnwantedManifests)
