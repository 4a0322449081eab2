# Made from _async by scripts/sync_client.py; change it there.
"""The operations of catalog."""

from collections.abc import Mapping
from typing import Any

from hivemind.client import models
from hivemind.client._sync.operations import SyncOperations, given
from hivemind.client.address import path_part
from hivemind.client.answers import typed


class SyncCatalogMethods(SyncOperations):
    """The operations of catalog."""

    def search_templates(
        self, *, keyword: str | None = None, category: str | None = None, source: str | None = None
    ) -> models.Templates:
        """Search for templates. The first request fetches the public collections."""
        return typed(
            self.get("/catalog/templates", keyword=keyword, category=category, source=source), models.Templates
        )

    def template(self, name: str, *, source: str | None = None) -> models.TemplateDetail:
        """Get a template.

        The response lists its variables and images, and the node access, ports and external volumes that it
        requires.
        """
        return typed(self.get(f"/catalog/templates/{path_part(name)}", source=source), models.TemplateDetail)

    def install_template(
        self,
        *,
        template: str | None = None,
        template_files: Mapping[str, str] | None = None,
        name: str | None = None,
        domain: str | None = None,
        values: Mapping[str, str] | None = None,
        ports: Mapping[str, int] | None = None,
        protect: bool | None = None,
        durable_responses: bool | None = None,
        backups: Mapping[str, Any] | None = None,
        revision: str | None = None,
        dry_run: bool | None = None,
        stage: str | None = None,
        atomic: bool | None = None,
        timeout: float | None = None,
    ) -> models.Installation:
        """Install a template as a stack, or update such a stack.

        An update keeps the stack's passwords and the user's changes.
        """
        body = given(
            {
                "template": template,
                "template_files": template_files,
                "name": name,
                "domain": domain,
                "values": values,
                "ports": ports,
                "protect": protect,
                "durable_responses": durable_responses,
                "backups": backups,
                "revision": revision,
                "dry_run": dry_run,
                "stage": stage,
                "atomic": atomic,
                "timeout": timeout,
            }
        )
        return typed(self.post("/catalog/install", body), models.Installation)

    def template_stacks(self, *, refresh: bool = False) -> models.TemplateStacks:
        """List the stacks installed from templates, and whether newer templates or images are available."""
        return typed(self.get("/catalog/installed", refresh=refresh), models.TemplateStacks)

    def upgrade_template_stack(
        self,
        name: str,
        *,
        retry: bool | None = None,
        revision: str | None = None,
        dry_run: bool | None = None,
        atomic: bool | None = None,
        timeout: float | None = None,
    ) -> models.TemplateUpgrade:
        """Upgrade a stack installed from a template to the newest images of its tags. Its settings are unchanged."""
        body = given(
            {
                "name": name,
                "retry": retry,
                "revision": revision,
                "dry_run": dry_run,
                "atomic": atomic,
                "timeout": timeout,
            }
        )
        return typed(self.post("/catalog/upgrade", body), models.TemplateUpgrade)

    def catalog_sources(self) -> models.CatalogSources:
        """List the sources of the catalogue."""
        return typed(self.get("/catalog/sources"), models.CatalogSources)

    def set_catalog_source(
        self,
        name: str,
        *,
        url: str | None = None,
        branch: str | None = None,
        repository_secret: str | None = None,
        template_files: Mapping[str, str] | None = None,
    ) -> models.CatalogSource:
        """Add a template source, or update it to the newest commit. Installed stacks are unchanged."""
        body = given(
            {"url": url, "branch": branch, "repository_secret": repository_secret, "template_files": template_files}
        )
        return typed(self.put(f"/catalog/sources/{path_part(name)}", body), models.CatalogSource)

    def remove_catalog_source(self, name: str) -> models.Done:
        """Remove a template source, including a public one. Stacks installed from it are kept."""
        return typed(self.delete(f"/catalog/sources/{path_part(name)}"), models.Done)
