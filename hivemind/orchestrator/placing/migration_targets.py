"""Adds the databases that a migration can reach to its placement.

The state machine decides whether the migration runs, but it cannot decrypt a database URL that is a secret.
"""

from __future__ import annotations

from msgspec.structs import replace

from consensus.commands import PlaceTasks
from consensus.commands.task import Placement
from consensus.queries.stacks.migrated_data import OpenSecret, is_recorded_migration, list_targets
from consensus.store.state import State


def attach_migration_targets(command: PlaceTasks, state: State, open_secret: OpenSecret) -> PlaceTasks:
    def attach(placement: Placement) -> Placement:
        if placement.node_id is None or (task := state.tasks.get(placement.task_id)) is None:
            return placement
        spec = state.specs[task.app, task.revision]
        if not is_recorded_migration(state, task.app, spec.namespace):
            return placement
        return replace(placement, migrates=list_targets(state, spec, open_secret))

    return PlaceTasks(list(map(attach, command.placements)))
