"""Tests that the same entries produce the same state in every process, regardless of hash seeds.

Within one process the order is always the same, so a dependency on it shows only between processes. An example are the
ids of tasks that replace those of a removed node: they depend on the order in which the tasks are created.
"""

import random

import pytest

from consensus.log.entry import decode
from tests.consensus.making import Feed
from tests.consensus.random_commands import random_command
from tests.consensus.replay import replay_in_process, replayed

STEPS = 4000


@pytest.mark.slow
def test_hash_randomization_does_not_affect_the_state() -> None:
    rng, feed = random.Random(1), Feed()
    for _ in range(STEPS):
        feed(random_command(rng, feed.state))
    here = replayed(feed.entries)
    for hash_seed in (1, 2):
        there = replay_in_process(feed.entries, PYTHONHASHSEED=str(hash_seed))
        for entry, one, other in zip(feed.entries, here, there, strict=True):
            assert one == other, decode(entry)
