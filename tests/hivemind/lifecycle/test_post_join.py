"""Tests the file that records a new node's pending post-join steps."""

from pathlib import Path

import pytest

from hivemind.lifecycle import post_join
from hivemind.lifecycle.post_join import PostJoinSteps, StartAsLearner, StartFromBackup


@pytest.mark.parametrize(
    ("stored", "steps"),
    [
        (
            b"\x83\xa4type\xa5Learn\xa6voters\x91\xa2n1\xa5peers\x91\x93\xa2n1\xa9192.0.2.1\xcd\x1f\x0a",
            StartAsLearner(["n1"], [("n1", "192.0.2.1", 7946)]),
        ),
        (b"\x81\xa4type\xa8Restored", StartFromBackup()),
    ],
)
def test_the_files_of_older_versions_can_be_read(tmp_path: Path, stored: bytes, steps: PostJoinSteps) -> None:
    (tmp_path / post_join.FILE).write_bytes(stored)
    assert post_join.load(tmp_path) == steps
    post_join.save(tmp_path, steps)
    assert (tmp_path / post_join.FILE).read_bytes() == stored


def test_no_state_is_left_after_all_steps_are_done(tmp_path: Path) -> None:
    post_join.save(tmp_path, StartFromBackup())
    post_join.mark_done(tmp_path)
    assert post_join.load(tmp_path) is None
