"""The separate checks of version 0.6.0, which `operations.py` replaces. All return "" from its feature level on.

Replaying old entries, and clusters with old nodes, need the same results and the same words. Do not change them.
"""

from __future__ import annotations

from consensus.log.features import OPERATIONS
from consensus.model.namespace import in_command, short
from consensus.model.volume import Volume
from consensus.queries import restores
from consensus.queries.copy_records import find_live_copy, is_away
from consensus.queries.reboots import find_running_reboot
from consensus.store.state import State


def explain_upgrading(state: State, app: str) -> str:
    database = state.databases.get(app) if state.feature_level < OPERATIONS else None
    if database is None or database.upgrade is None or not database.upgrade.is_active:
        return ""
    command = f"hivemind database upgrade {in_command(app, database.namespace)} --cancel"
    return f"database {short(app)} is being upgraded to {database.upgrade.to.image}: wait for that, or run `{command}`"


def explain_loading(state: State, volume: Volume) -> str:
    copy = find_live_copy(state, volume.name, volume.node_id) if state.feature_level < OPERATIONS else None
    if copy is None or copy.load is None or is_away(state, copy.node_id):
        return ""
    return f"dump {copy.load.backup} is being restored to volume {short(volume.name)!r}"


def explain_restoring(state: State, stack: str) -> str:
    return restores.explain_restoring(state, stack) if state.feature_level < OPERATIONS else ""


def explain_rebooting(state: State) -> str:
    run = find_running_reboot(state) if state.feature_level < OPERATIONS else None
    return "" if run is None else f"the reboot of node {run.step.node_id} is under way"
