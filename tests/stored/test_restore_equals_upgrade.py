"""Restoring the state of a release equals upgrading that state and then restoring it."""

import hashlib
from pathlib import Path

import pytest
from msgspec.structs import replace

from consensus.apply.draft import Draft
from consensus.apply.request_checks import apply_entry
from consensus.commands import RaiseFeatureLevel
from consensus.cooperative_steps import run_steps_to_completion
from consensus.log.entry import CommandId, Entry
from consensus.log.feature_levels import LEVEL, MEASURED_STATES, SAFE_RESTARTS
from consensus.outcomes import Done
from consensus.replica import snapshot
from consensus.replica.backup_restore import convert_backup_snapshot
from consensus.replica.snapshot import KEYED_TABLES, StateSnapshot
from consensus.store.persistent_map import Map
from consensus.store.state import State
from hivemind.recovery.offline import replay
from tests import stored
from tests.consensus.making import CLUSTER

TIME_S = 2e9


def read_state(folder: Path, tmp_path: Path) -> StateSnapshot:
    """Return the state of a release or site, with container IDs like Docker's instead of the process engine's."""
    if (folder / "backup").exists():
        image = stored.read_backup(folder)
    else:
        image = snapshot.decode(replay(stored.unpack_data_dir(folder, tmp_path) / "raft").freeze()())
    tasks = {
        key: replace(task, status=replace(task.status, engine_id=hashlib.sha256(key.encode()).hexdigest()))
        for key, task in image.state.tasks.items()
        if task.status.engine_id
    }
    return replace(image, state=replace(image.state, tasks=image.state.tasks.update(tasks)))


def upgrade(image: StateSnapshot) -> StateSnapshot:
    """Apply the log entry that ends an upgrade. It has the restore's index, time and ID, since rows contain those."""
    nodes = {key: replace(row, facts=replace(row.facts, feature_level=LEVEL)) for key, row in image.state.nodes.items()}
    entry = Entry(id=CommandId(f"restored-{CLUSTER.epoch}", 0), time_s=TIME_S, command=RaiseFeatureLevel(LEVEL))
    draft = Draft(replace(image.state, nodes=Map(nodes)), index=image.index + 1, time_s=TIME_S, command_id=entry.id)
    draft, outcome = run_steps_to_completion(apply_entry(draft, entry))
    assert (outcome, draft.state.feature_level) == (Done(), LEVEL)
    return replace(image, state=draft.state)


def restore(image: StateSnapshot) -> State:
    return convert_backup_snapshot(image, CLUSTER, admin=None, time_s=TIME_S).state


@pytest.mark.parametrize("folder", [*stored.RELEASES, *stored.SITES], ids=stored.name_folder)
def test_restoring_equals_upgrading_and_then_restoring(folder: Path, tmp_path: Path) -> None:
    image = read_state(folder, tmp_path)
    direct, upgraded = restore(image), restore(upgrade(image))
    assert [name for name in ("cluster", *KEYED_TABLES) if getattr(direct, name) != getattr(upgraded, name)] == []
    level = image.state.feature_level
    if level < MEASURED_STATES:
        assert str(MEASURED_STATES) in direct.upgrades
    # No replica of the first release is the only writer of a volume.
    if level < SAFE_RESTARTS and folder != stored.RELEASES[0]:
        assert any(app.hostnames for app in direct.apps.values())
