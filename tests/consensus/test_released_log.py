"""Tests that replaying a released version's log produces the same state, byte for byte.

Nodes of both versions compare their fingerprints during a rolling upgrade, and the state of a node that differs is
replaced.
"""

import ast
import json
import random
from pathlib import Path

import pytest

from consensus.log.entry import decode
from consensus.log.feature_levels import compute_required_feature_level
from consensus.raft import offline_tools
from consensus.replica import snapshot
from consensus.store.tables import TABLES
from hivemind.recovery.offline import replay, replay_entries_skipping_failures
from tests import stored
from tests.consensus.making import Feed
from tests.consensus.random_commands import random_command
from tests.consensus.replay import replay_in_process, replayed
from tests.support.released import RELEASES, ROOT, unpack_release

NOT_RECORDED = {
    *("task_volumes", "volume_adoptions", "discarded_copies", "update_snapshots", "volume_groups"),
    *("mirror_discards", "provider_users", "export_marks", "reboots", "addresses", "image_checks", "previews"),
    *("upgrades", "image_rollbacks", "operations", "data_transfers"),
}
"""Tables whose rows last only moments, or need more machines or servers. test_row_encoding.py generates their rows."""
each_release = pytest.mark.parametrize("release", stored.RELEASES, ids=lambda path: path.name)


@pytest.mark.parametrize("release", [*stored.RELEASES, *stored.SITES], ids=stored.name_folder)
def test_a_released_log_gives_the_same_fingerprint(tmp_path: Path, release: Path) -> None:
    replayed = replay_entries_skipping_failures(
        *offline_tools.read_snapshot_and_entries(stored.unpack_data_dir(release, tmp_path) / "raft")
    )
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
        assert {name for name in (*released, "specs") if not getattr(state, name)} == NOT_RECORDED


@pytest.mark.slow
@pytest.mark.parametrize("seed", [0, pytest.param(1, marks=pytest.mark.soak)])
def test_a_released_version_reaches_the_same_state_from_random_commands(
    released_consensus: Path, released_level: int, seed: int
) -> None:
    """While a cluster is upgraded, nodes of both versions apply the same entries."""
    rng, feed = random.Random(seed), Feed(level=released_level)
    for _ in range(3000):
        if compute_required_feature_level(command := random_command(rng, feed.state)) <= released_level:
            feed(command)
    assert feed.state.feature_level == released_level
    there = replay_in_process(feed.entries, PYTHONPATH=str(released_consensus))
    for entry, one, other in zip(feed.entries, replayed(feed.entries), there, strict=True):
        assert one == other, decode(entry)


def list_texts(root: Path) -> set[str]:
    """Return the phrases that applying an entry can put into its answer or into a row."""
    texts = set()
    for path in (root / "consensus/outcomes.py", *(root / "consensus/apply").glob("*.py")):
        nodes = list(ast.walk(ast.parse(path.read_text())))
        docstrings = {node.value for node in nodes if isinstance(node, ast.Expr)}
        constants = (node.value for node in nodes if isinstance(node, ast.Constant) and node not in docstrings)
        texts |= {text for text in constants if isinstance(text, str) and " " in text}
    return texts


@pytest.mark.slow
def test_the_texts_of_version_0_4_are_kept(tmp_path: Path) -> None:
    """tests/stored/test_protocol.py checks the texts of later releases, which are recorded."""
    assert list_texts(unpack_release(tmp_path, RELEASES[4], "consensus")) - list_texts(ROOT) == set()
