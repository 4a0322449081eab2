"""Applies commands that set and delete the sources of the app template catalog."""

from consensus.apply.draft import Draft
from consensus.commands import DeleteCatalogSource, SetCatalogSource
from consensus.model.catalog_source import CatalogSource
from consensus.outcomes import AnyOutcome, Done, not_found


def set_source(draft: Draft, command: SetCatalogSource) -> AnyOutcome:
    if not (command.is_first and command.source.name in draft.state.catalog_sources):
        draft.put(command.source)
    return Done()


def delete(draft: Draft, command: DeleteCatalogSource) -> AnyOutcome:
    if command.name not in draft.state.catalog_sources:
        return not_found("source", command.name)
    draft.delete(CatalogSource, command.name)
    return Done()
