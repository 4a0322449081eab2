"""The fixed cost of a replication round."""

import subprocess
import sys

import pytest

from tests.support.history import require_commit
from tests.support.released import RELEASES, ROOT


@pytest.mark.soak
@pytest.mark.btrfs
def test_a_round_writes_at_most_half_as_much_as_in_version_0_6() -> None:
    require_commit(RELEASES[6])
    command = [sys.executable, "-m", "scripts.bench.replication_writes", f"--release={RELEASES[6]}"]
    assert float(subprocess.check_output(command, cwd=ROOT).split()[-1]) <= 0.5
