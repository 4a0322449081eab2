# Made from _async by scripts/sync_client.py; change it there.
"""The operations of database logins."""

from hivemind.client import models
from hivemind.client._sync.operations import SyncOperations
from hivemind.client.address import path_part
from hivemind.client.answers import typed


class SyncDatabaseLoginMethods(SyncOperations):
    """The operations of database logins."""

    def database_login(self, name: str) -> models.DatabaseLogin:
        """Get the connection details of a database added to a stack.

        They include the commands that connect a local client and import a dump.
        """
        return typed(self.get(f"/databases/{path_part(name)}/login"), models.DatabaseLogin)

    def database_url(self, name: str) -> models.DatabaseUrl:
        """Reveal the URL of a database added to a stack, including its password.

        The request is recorded in the audit log.
        """
        return typed(self.get(f"/databases/{path_part(name)}/url"), models.DatabaseUrl)
