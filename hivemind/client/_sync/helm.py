# Made from _async by scripts/sync_client.py; change it there.
"""The operations of helm."""

from collections.abc import Mapping, Sequence
from typing import Any

from hivemind.client import models
from hivemind.client._sync.operations import SyncOperations, given
from hivemind.client.address import path_part
from hivemind.client.answers import typed
from hivemind.client.models import Page, Scalar


class SyncHelmMethods(SyncOperations):
    """The operations of helm."""

    def helm_repositories(self, **query: Scalar) -> Page[models.HelmRepository]:
        """List the Helm repositories."""
        return self.list_of("/helm/repositories", "repositories", models.HelmRepository, query)

    def add_repository(
        self,
        name: str,
        url: str,
        *,
        username: str | None = None,
        password: str | None = None,
        is_oci: bool | None = None,
    ) -> models.HelmRepository:
        """Add a Helm repository, or change its credentials.

        The credentials are stored as a secret in the namespace `default`.
        """
        body = given({"name": name, "url": url, "username": username, "password": password, "is_oci": is_oci})
        return typed(self.post("/helm/repositories", body), models.HelmRepository)

    def remove_repository(self, name: str) -> models.Done:
        """Remove a Helm repository. Releases installed from it are kept."""
        return typed(self.delete(f"/helm/repositories/{path_part(name)}"), models.Done)

    def search_charts(
        self,
        *,
        keyword: str | None = None,
        repository: str | None = None,
        version: str | None = None,
        all_versions: bool = False,
        devel: bool = False,
    ) -> models.HelmCharts:
        """Search for charts in the configured repositories."""
        return typed(
            self.get(
                "/helm/charts",
                keyword=keyword,
                repository=repository,
                version=version,
                all_versions=all_versions,
                devel=devel,
            ),
            models.HelmCharts,
        )

    def fetch_chart(
        self,
        chart: str,
        *,
        version: str | None = None,
        devel: bool | None = None,
        archive: Any | None = None,
        repo: str | None = None,
        username: str | None = None,
        password: str | None = None,
        skip_schema_validation: bool | None = None,
        namespace: str | None = None,
    ) -> models.HelmChart:
        """Download a Helm chart."""
        body = given(
            {
                "chart": chart,
                "version": version,
                "devel": devel,
                "archive": archive,
                "repo": repo,
                "username": username,
                "password": password,
                "skip_schema_validation": skip_schema_validation,
                "namespace": namespace,
            }
        )
        return typed(self.post("/helm/charts/fetch", body), models.HelmChart)

    def template_helm_chart(
        self,
        chart: str,
        name: str,
        *,
        version: str | None = None,
        devel: bool | None = None,
        archive: Any | None = None,
        repo: str | None = None,
        username: str | None = None,
        password: str | None = None,
        skip_schema_validation: bool | None = None,
        namespace: str | None = None,
        values: Mapping[str, Any] | None = None,
    ) -> models.HelmTemplate:
        """Render a Helm chart without installing it."""
        body = given(
            {
                "chart": chart,
                "name": name,
                "version": version,
                "devel": devel,
                "archive": archive,
                "repo": repo,
                "username": username,
                "password": password,
                "skip_schema_validation": skip_schema_validation,
                "namespace": namespace,
                "values": values,
            }
        )
        return typed(self.post("/helm/templates", body), models.HelmTemplate)

    def releases(self, **query: Scalar) -> Page[models.HelmRelease]:
        """List the Helm releases that you may see."""
        return self.list_of("/helm/releases", "releases", models.HelmRelease, query)

    def install_helm(
        self,
        chart: str,
        name: str,
        *,
        version: str | None = None,
        devel: bool | None = None,
        archive: Any | None = None,
        repo: str | None = None,
        username: str | None = None,
        password: str | None = None,
        skip_schema_validation: bool | None = None,
        values: Mapping[str, Any] | None = None,
        decrypted: Sequence[Mapping[str, Any]] | None = None,
        description: str | None = None,
        hooks: bool | None = None,
        timeout: str | int | float | None = None,
        wait: bool | None = None,
        detach: bool | None = None,
        dry_run: bool | None = None,
        namespace: str | None = None,
    ) -> models.HelmRelease:
        """Install a Helm chart as a release."""
        body = given(
            {
                "chart": chart,
                "name": name,
                "version": version,
                "devel": devel,
                "archive": archive,
                "repo": repo,
                "username": username,
                "password": password,
                "skip_schema_validation": skip_schema_validation,
                "values": values,
                "decrypted": decrypted,
                "description": description,
                "hooks": hooks,
                "timeout": timeout,
                "wait": wait,
                "detach": detach,
                "dry_run": dry_run,
                "namespace": namespace,
            }
        )
        return typed(self.post("/helm/releases", body), models.HelmRelease)

    def release(self, name: str, *, revision: int | None = None) -> models.HelmReleaseDetail:
        """Get a release with its values, notes and objects, by default those of the newest revision."""
        return typed(self.get(f"/helm/releases/{path_part(name)}", revision=revision), models.HelmReleaseDetail)

    def upgrade_helm(
        self,
        name: str,
        chart: str,
        *,
        version: str | None = None,
        devel: bool | None = None,
        archive: Any | None = None,
        repo: str | None = None,
        username: str | None = None,
        password: str | None = None,
        skip_schema_validation: bool | None = None,
        values: Mapping[str, Any] | None = None,
        decrypted: Sequence[Mapping[str, Any]] | None = None,
        description: str | None = None,
        hooks: bool | None = None,
        timeout: str | int | float | None = None,
        wait: bool | None = None,
        detach: bool | None = None,
        dry_run: bool | None = None,
        reuse_values: bool | None = None,
        reset_values: bool | None = None,
    ) -> models.HelmRelease:
        """Upgrade a release to another chart version or to new values."""
        body = given(
            {
                "chart": chart,
                "version": version,
                "devel": devel,
                "archive": archive,
                "repo": repo,
                "username": username,
                "password": password,
                "skip_schema_validation": skip_schema_validation,
                "values": values,
                "decrypted": decrypted,
                "description": description,
                "hooks": hooks,
                "timeout": timeout,
                "wait": wait,
                "detach": detach,
                "dry_run": dry_run,
                "reuse_values": reuse_values,
                "reset_values": reset_values,
            }
        )
        return typed(self.put(f"/helm/releases/{path_part(name)}", body), models.HelmRelease)

    def rollback_helm(
        self,
        name: str,
        *,
        revision: int | None = None,
        hooks: bool | None = None,
        timeout: str | int | float | None = None,
        wait: bool | None = None,
        detach: bool | None = None,
        dry_run: bool | None = None,
    ) -> models.HelmRelease:
        """Roll back a release to an earlier revision. This creates a new revision."""
        body = given(
            {
                "revision": revision,
                "hooks": hooks,
                "timeout": timeout,
                "wait": wait,
                "detach": detach,
                "dry_run": dry_run,
            }
        )
        return typed(self.post(f"/helm/releases/{path_part(name)}/rollback", body), models.HelmRelease)

    def test_helm(
        self,
        name: str,
        *,
        names: Sequence[str] | None = None,
        timeout: str | int | float | None = None,
        detach: bool | None = None,
    ) -> models.HelmRelease:
        """Run a release's tests, which are its chart's hooks for the event `test`."""
        body = given({"names": names, "timeout": timeout, "detach": detach})
        return typed(self.post(f"/helm/releases/{path_part(name)}/test", body), models.HelmRelease)

    def uninstall_helm(
        self, name: str, *, no_hooks: bool = False, timeout: str | None = None, detach: bool = False
    ) -> models.Done:
        """Uninstall a release.

        This deletes its apps, jobs, secrets and config files. Its volumes are kept.
        """
        return typed(
            self.delete(f"/helm/releases/{path_part(name)}", no_hooks=no_hooks, timeout=timeout, detach=detach),
            models.Done,
        )
