# Made from _async by scripts/sync_client.py; change it there.
"""The operations of variables."""

from collections.abc import Sequence

from hivemind.client import models
from hivemind.client._sync.operations import SyncOperations, given
from hivemind.client.answers import typed


class SyncVariableMethods(SyncOperations):
    """The operations of variables."""

    def parse_variables(self, text: str, *, keep: Sequence[str] | None = None) -> models.ParsedVariables:
        """Parse the text of a ``.env`` file. Nothing is stored."""
        return typed(self.post("/variables/parse", given({"text": text, "keep": keep})), models.ParsedVariables)
