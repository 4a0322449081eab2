"""Applies a batch of commands atomically.

Each command sees the changes of the commands before it, and one refusal discards all changes.
"""

from collections.abc import Callable
from typing import Any

from msgspec.structs import replace

from consensus.apply.draft import Draft
from consensus.commands import Batch
from consensus.cooperative_steps import Steps, run_steps_to_completion
from consensus.outcomes import AnyOutcome, Batched, Refusal, invalid

Apply = Callable[[Draft, Any], AnyOutcome]


def apply(draft: Draft, command: Batch, apply_command: Apply) -> AnyOutcome:
    return run_steps_to_completion(apply_in_steps(draft, command, apply_command))


def apply_in_steps(draft: Draft, command: Batch, apply_command: Apply) -> Steps[AnyOutcome]:
    """Apply a batch, yielding after each command, because hundreds would block the event loop for too long."""
    outcomes = []
    for number, part in enumerate(command.commands):
        outcome = invalid("batches do not nest") if isinstance(part, Batch) else apply_command(draft, part)
        if isinstance(outcome, Refusal):
            return replace(outcome, operation=number)
        if not isinstance(outcome, Batched):
            outcomes.append(outcome)
        yield
    return Batched(outcomes=outcomes)
