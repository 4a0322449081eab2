"""Print the progress events that `hivemind.deploying` reports."""

from typing import assert_never

import click

from hivemind.deploying.events import (
    BuildsFinished,
    BuildStarted,
    CloneStarted,
    DeployWarning,
    Event,
    Notice,
    OutputLine,
)
from hivemind.terminal.notes_and_exit_codes import print_note, warn


def print_event(event: Event) -> None:
    """Print an event to standard error."""
    match event:
        case DeployWarning():
            warn(event.text)
        case Notice():
            print_note(event.text)
        case CloneStarted():
            click.echo(f"cloning {event.url}", err=True)
        case BuildStarted():
            click.echo(f"building {event.image} for {event.service}", err=True)
        case BuildsFinished():
            pass
        case OutputLine():
            click.echo(event.text, err=True)
        case _:
            assert_never(event)
