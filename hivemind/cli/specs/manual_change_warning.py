"""Detect apps and jobs that belong to a stack, to warn that the next stack deploy reverts direct changes."""

from collections.abc import Mapping
from typing import Any

from hivemind.terminal.notes_and_exit_codes import print_note
lazy from consensus.model.app_spec import STACK_LABEL


def find_owning_stack(spec: Mapping[str, Any]) -> str | None:
    """Return the name of the stack that an app or job belongs to, or None."""
    # The spec may come from a file that the server has yet to validate.
    stack: str | None = labels.get(STACK_LABEL) if isinstance(labels := spec.get("labels"), dict) else None
    return stack if stack == spec.get("namespace") else None


def warn_of_manual_change(spec: Mapping[str, Any]) -> None:
    if stack := find_owning_stack(spec):
        print_note(
            f"note: the next deploy of stack {stack} reverts this change; `hivemind set {spec['name']} -n {stack}` with"
            " the flags of `app update` saves it"
        )
