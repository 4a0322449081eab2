"""Prints the steps that the cluster recommends."""

from __future__ import annotations

import shlex
from collections.abc import Sequence

import click

from hivemind.deploying.deploy_status import NextStep
from hivemind.terminal.notes_and_exit_codes import print_note


def print_next_steps(steps: Sequence[NextStep]) -> None:
    """Print a numbered line for each step."""
    for number, step in enumerate(steps, 1):
        text = f"Step {number}: {step.text}" + f" This loses {step.loses}." * bool(step.loses)
        if words := step.command or step.template:
            # Not wrapped, so that the command can be copied.
            click.echo(f"{text} Run `hivemind {shlex.join(words)}`", err=True)
        else:
            print_note(text)
