"""The ``--keep-secrets`` flag of the commands that roll back a stack."""

from collections.abc import Mapping
from typing import Any

import click

from hivemind.cli.connection.session import Session
from hivemind.client.error_text import is_unknown_field
from hivemind.client.errors import ApiError

keep_secrets_option = click.option(
    "--keep-secrets", is_flag=True, help="Keep the current values of all secrets, and roll back the rest."
)


def post_rollback(session: Session, path: str, body: Mapping[str, Any] | None, *, keep_secrets: bool) -> dict[str, Any]:
    """Request a rollback. The field is sent only if it is set, because nodes before 0.9.0 refuse it."""
    sent = {**(body or {}), "keep_secrets": True} if keep_secrets else body
    try:
        return dict(session.ask(lambda client: client.post(path, sent)))
    except ApiError as error:
        if is_unknown_field(error, "keep_secrets"):
            error.args = ("--keep-secrets needs version 0.9.0 on all nodes; nothing was changed",)
        raise
