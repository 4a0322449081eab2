"""The ``hivemind audit`` command, which shows the audit log."""

import click

from hivemind.cli.connection.session import Session, pass_session
from hivemind.terminal.printing import print_in_output_format

_COLUMNS = {
    "TIME": "timestamp",
    "USER": "user_id",
    "KEY": "key_name",
    "LOGIN": "login",
    "FROM": "address",
    "ACTION": "action",
    "TARGET": "target",
    "OBJECTS": "objects",
    "OUTCOME": "outcome",
    "MESSAGE": "message",
}


@click.command()
@click.option("--user", help="Only actions of this user.")
@click.option("--outcome", help="Only actions with this outcome, such as done or permission_denied.")
@click.option(
    "--limit", type=click.IntRange(1, 1000), default=100, show_default=True, help="Maximum number of records."
)
@pass_session
def audit(session: Session, user: str | None, outcome: str | None, limit: int) -> None:
    """Show the audit log, newest first: who did what, from where, and the outcome."""
    session.warn_of_ignored_namespace("the audit log covers the whole cluster")
    query = {"user": user, "outcome": outcome, "limit": limit}
    print_in_output_format(
        session.output, session.ask(lambda client: client.get("/audit", **query))["records"], _COLUMNS
    )
