"""The sources of the catalogue."""

from __future__ import annotations

from consensus.commands.base import Command
from consensus.model.catalog_source import CatalogSource


class SetCatalogSource(Command, frozen=True):
    """With `is_first`, nothing changes if the source has a row already: another node may have read it, too."""

    source: CatalogSource
    is_first: bool = False


class DeleteCatalogSource(Command, frozen=True):
    name: str
