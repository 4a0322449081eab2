"""The rows that a feature level derives from older state, in an upgrade and in a restore of an older backup alike."""

from __future__ import annotations

from consensus.apply.draft import Draft
from consensus.apply.migration_records_backfill import derive_migration_records
from consensus.apply.pauses import derive_pauses
from consensus.apply.stack_state_backfill import derive_stack_states
from consensus.log.feature_levels import MIGRATION_RECORDS, PAUSES, STACK_STATES

_BACKFILLS = (
    (STACK_STATES, derive_stack_states),
    (PAUSES, derive_pauses),
    (MIGRATION_RECORDS, derive_migration_records),
)


def derive_new_rows(draft: Draft, old_level: int) -> None:
    """Run the backfills of the levels above `old_level`, up to the level of the draft's cluster."""
    for level, derive in _BACKFILLS:
        if old_level < level <= draft.state.feature_level:
            derive(draft)
