"""Splits the orchestrator's large task commands, so that applying one blocks the event loop for under 20 ms."""

from collections.abc import Iterator

TASKS_PER_COMMAND = 200
"""Maximum number of tasks in one command.

Applying takes 30 µs per task, or 50 µs on a busy machine: 6 to 10 ms per command, on all nodes at once.
"""


def batched[T](items: list[T]) -> Iterator[list[T]]:
    """Split `items` into lists of at most TASKS_PER_COMMAND."""
    return (items[i : i + TASKS_PER_COMMAND] for i in range(0, len(items), TASKS_PER_COMMAND))
