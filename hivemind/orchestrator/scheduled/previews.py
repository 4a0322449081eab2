"""Advances pull request previews: starts waiting ones, ends expired ones, and empties their namespaces."""

from consensus.clock_steps import NO_STEPS, ClockJumps
from consensus.commands import AdvancePreview
from consensus.queries.stacks.previews import NEVER, find_next_check_s, find_next_preview_step
from consensus.store.state import State
from runtime.supervision.error_boundary import catch_and_report


def plan_preview_steps(state: State, wall_s: float, steps: ClockJumps = NO_STEPS) -> tuple[list[AdvancePreview], float]:
    """Return the commands for previews, and when to plan again if nothing changes. Times are Unix seconds."""
    commands, due_s = [], NEVER
    # Oldest first, so that the preview that has waited longest gets a free slot.
    for preview in sorted(state.previews.values(), key=lambda row: (row.since_s, row.id)):
        with catch_and_report(f"preview {preview.id}"):
            delay_s = steps.delay_s(preview.since_s) if preview.status == "active" else 0.0
            due_s = min(due_s, find_next_check_s(state, preview, wall_s - delay_s) + delay_s)
            if find_next_preview_step(state, preview, wall_s - delay_s)[0] is not None:
                commands.append(AdvancePreview(preview.id))
    return commands, due_s
