"""The log of a released version produces the same state today, byte for byte.

Nodes of both versions compare their fingerprints during a rolling upgrade, and the state of a node that differs is
replaced. A single new field can change the encoding of a row even if the field is omitted: msgspec encodes structs
of more than 15 fields with a longer header.
"""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from consensus.raft import offline
from consensus.replica import snapshot
from consensus.store.tables import TABLES
from hivemind.recovery.offline import replay, replay_entries
from tests import stored

each_release = pytest.mark.parametrize("release", stored.RELEASES, ids=lambda path: path.name)


@each_release
def test_a_released_log_gives_the_same_fingerprint(tmp_path: Path, release: Path) -> None:
    replayed = replay_entries(*offline.read(stored.unpack_data_dir(release, tmp_path) / "raft"))
    assert replayed.failed == []
    found = {"index": replayed.fsm.index, "chain": replayed.fsm.fingerprint.chain.hex()}
    assert found == json.loads((release / "fingerprint.json").read_text())


@each_release
def test_the_rows_of_a_released_backup_are_encoded_as_before(release: Path) -> None:
    """`encode` checks the rows against the fingerprint, so a field that was dropped or changed would raise."""
    image = stored.read_backup(release)
    assert snapshot.decode(b"".join(snapshot.encode(image))).state == image.state


def test_the_newest_stored_data_has_rows_in_every_released_table(tmp_path: Path) -> None:
    in_data_dir = replay(stored.unpack_data_dir(stored.NEWEST, tmp_path) / "raft").state
    released = [name for name, table in TABLES.items() if table.level <= stored.NEWEST_LEVEL]
    for state in (in_data_dir, stored.read_backup(stored.NEWEST).state):
        assert state.feature_level == stored.NEWEST_LEVEL
        assert [name for name in (*released, "specs") if not getattr(state, name)] == []
