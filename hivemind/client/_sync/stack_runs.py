# Made from _async by scripts/sync_client.py; change it there.
"""The operations of stack runs."""

from collections.abc import Mapping, Sequence
from typing import Any

from hivemind.client import models
from hivemind.client._sync.operations import SyncOperations, given
from hivemind.client.address import path_part
from hivemind.client.answers import typed


class SyncStackRunMethods(SyncOperations):
    """The operations of stack runs."""

    def prepare_run(
        self,
        name: str,
        compose: Mapping[str, Any],
        service: str,
        *,
        decrypted: Sequence[Mapping[str, Any]] | None = None,
        dependencies: bool | None = None,
        pull: bool | None = None,
        inspect: bool | None = None,
    ) -> models.OneOff:
        """Prepare a one-off container of a service from a compose project, as `docker compose run` does.

        The services that it depends on are created, updated or started. The deployed service itself, the stack's
        stored files and its history are unchanged. The stack need not exist yet.
        """
        body = given(
            {
                "compose": compose,
                "service": service,
                "decrypted": decrypted,
                "dependencies": dependencies,
                "pull": pull,
                "inspect": inspect,
            }
        )
        return typed(self.post(f"/stacks/{path_part(name)}/prepare-run", body), models.OneOff)
