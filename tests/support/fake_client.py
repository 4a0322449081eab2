"""The command line with a client that a test makes."""

from collections.abc import Callable

import pytest

from hivemind.cli.connection.connection_target import ConnectionTarget
from hivemind.cli.connection.session import Session
from hivemind.client import Client


def connect_cli(monkeypatch: pytest.MonkeyPatch, client: Callable[..., Client]) -> None:
    """Makes commands send all requests through `client(session, anonymous=…)`."""
    monkeypatch.setattr(Session, "make_client", client)
    monkeypatch.setattr("hivemind.client.plain.is_plain", lambda servers, ca: False)
    # No server is asked for its CA.
    monkeypatch.setattr(
        "hivemind.cli.connection.session.choose_target", lambda servers, token: ConnectionTarget(servers)
    )
    monkeypatch.setattr(
        "hivemind.cli.commands.access.login.choose_login_target", lambda servers, expected: ConnectionTarget(servers)
    )
