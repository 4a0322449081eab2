"""Six cores under virtual time with all kinds of faults. The Raft paper's properties are checked after every step.

The simulation runs in a process of its own, because only then does a seed reproduce it. simulation/world.py can run
thousands of seeds.
"""

import subprocess
import sys
from pathlib import Path

import pytest

from tests.consensus.raft.simulation.properties import Properties, Violation

_ROOT = Path(__file__).resolve().parents[3]


@pytest.mark.slow
@pytest.mark.parametrize("seeds", [10, pytest.param(25, marks=pytest.mark.soak)])
def test_safety_and_liveness_hold_for_several_seeds(seeds):
    argv = [sys.executable, "-m", "tests.consensus.raft.simulation.world", "--seeds", str(seeds)]
    done = subprocess.run(argv, cwd=_ROOT, capture_output=True, text=True, timeout=250)
    assert done.returncode == 0, done.stdout + done.stderr


def test_the_checks_detect_double_votes_and_diverged_state():
    properties = Properties()
    properties.voted("a", 2, "b")
    with pytest.raises(Violation):
        properties.voted("a", 2, "c")
    digest = properties.applied("a", 2, b"x", 0)
    assert properties.applied("b", 2, b"x", 0) == digest
    with pytest.raises(Violation):
        properties.applied("c", 2, b"y", 0)


@pytest.mark.slow
@pytest.mark.parametrize(
    "options",
    [
        "--voters 3 --fsync 2 --samples 10",
        "--voters 5 --samples 16",
        pytest.param("--voters 3 --fsync 0 0.1 0.5 1 --samples 500", marks=pytest.mark.soak),
        pytest.param("--voters 5 --samples 1000", marks=pytest.mark.soak),
    ],
)
def test_writes_succeed_with_broken_links_and_slow_disks(options):
    argv = [sys.executable, "-m", "tests.consensus.raft.simulation.degraded", *options.split()]
    done = subprocess.run(argv, cwd=_ROOT, capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr
