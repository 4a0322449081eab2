"""Raft commands that manage the sources of the app catalog."""

from consensus.commands.base import Command
from consensus.model.catalog_source import CatalogSource


class SetCatalogSource(Command, frozen=True):
    """Create or replace a catalog source.

    With `is_first`, an existing source is left unchanged, because another node may have read it at the same time.
    """

    source: CatalogSource
    is_first: bool = False


class DeleteCatalogSource(Command, frozen=True):
    name: str
