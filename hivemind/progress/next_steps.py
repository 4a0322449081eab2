"""Prints the steps that the cluster recommends."""

import shlex
from collections.abc import Sequence

import click

from hivemind.deploying.deploy_status import NextStep
from hivemind.terminal.notes_and_exit_codes import print_note


def format_next_step(number: int, step: NextStep) -> str:
    text = f"Step {number}: {step.text}" + f" This loses {step.loses}." * bool(step.loses)
    return f"{text} Run `hivemind {shlex.join(words)}`" if (words := step.command or step.template) else text


def print_next_steps(steps: Sequence[NextStep]) -> None:
    """Print a numbered line for each step."""
    for number, step in enumerate(steps, 1):
        if step.command or step.template:
            # Not wrapped, so that the command can be copied.
            click.echo(format_next_step(number, step), err=True)
        else:
            print_note(format_next_step(number, step))
