"""Clocks that jump, or start wrong, beside others that compare with them."""

from __future__ import annotations

import re
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from consensus.clock import SETTLED_S, TOLERANCE_S, Clock

ERRORS_S = (3600, -3600, 365 * 86400, -365 * 86400)


class Machines:
    """`errors_s` says by how much each machine's clock is ahead."""

    def __init__(self, *errors_s):
        self.true_s, self.errors_s = 1.8e9, list(errors_s)
        self.clocks = [self.start(number) for number in range(len(errors_s))]

    def start(self, number):
        clock = Clock(lambda: self.true_s + self.errors_s[number], lambda: self.true_s - 1e9 - number)
        clock.start()
        return clock

    def compare(self, seconds=2):
        self.true_s += seconds
        for clock in self.clocks:
            clock.compare([other.read() for other in self.clocks if other is not clock])

    def list_errors(self):
        return [round(clock.now_s() - self.true_s) for clock in self.clocks]


@pytest.mark.slow
@given(st.sampled_from([1, 2, 3, 5]), st.lists(st.sampled_from([*ERRORS_S, 0]), min_size=1, max_size=6), st.data())
def test_no_daemon_follows_the_jumps_of_one_clock(count, errors_s, data):
    machines, wrong = Machines(*[0] * count), data.draw(st.integers(0, count - 1))
    machines.compare()
    for error_s in [*errors_s, 0]:
        machines.errors_s[wrong] = error_s
        assert machines.list_errors() == [0] * count
        machines.compare(30)
        assert machines.list_errors() == [0] * count
        assert [round(clock.error_s) for clock in machines.clocks] == machines.errors_s


@pytest.mark.parametrize("count", [2, 3])
@pytest.mark.parametrize("error_s", ERRORS_S)
def test_a_node_that_starts_with_a_wrong_clock_takes_the_time_of_the_others(count, error_s):
    machines = Machines(*[0] * count)
    machines.compare(60)
    machines.errors_s[0] = error_s
    machines.clocks[0] = machines.start(0)
    assert not machines.clocks[0].is_reliable
    for seconds in (0, 10 * SETTLED_S):
        machines.compare(seconds)
        assert (machines.list_errors(), round(machines.clocks[0].error_s)) == ([0] * count, error_s)


def test_a_node_that_starts_before_its_certificate_follows_only_the_correction():
    machines = Machines(-3e7)
    machines.clocks[0].start(earliest_s=machines.true_s - 3600)
    for error_s, followed_s in ((-6e7, -3e7), (0, 0), (3e7, 0), (-3e7, 0), (3600, 0)):
        machines.errors_s[0] = error_s
        assert machines.list_errors() == [followed_s]


def test_a_majority_that_is_set_right_is_followed_at_once():
    machines = Machines(3600, 3600, 3600)
    machines.compare()
    machines.errors_s[:2] = 0, 0
    machines.compare()
    assert (machines.list_errors(), round(machines.clocks[2].error_s)) == ([0, 0, 0], 3600)


def test_a_single_node_follows_its_clock_once_that_has_settled():
    machines = Machines(-3600)
    machines.errors_s[0] = 0
    machines.compare()
    assert machines.list_errors() == [-3600]
    machines.compare(SETTLED_S)
    assert (machines.list_errors(), machines.clocks[0].error_s) == ([0], 0)


def test_a_clock_that_drifts_is_left_behind():
    machines = Machines(0, 0, 0)
    for _ in range(60):
        machines.errors_s[0] += 1
        machines.compare()
        assert abs(machines.list_errors()[0]) <= TOLERANCE_S
    assert round(machines.clocks[0].error_s) == 60


ROOT = Path(__file__).parents[2]
OWN_CLOCK = {
    "consensus/clock.py": "the clock itself",
    "hivemind/certificates/lego/relay.py": "for a program on this machine",
    "hivemind/cloud/": "signs requests, and reads the providers' answers",
    "hivemind/installation/watcher.py": "runs beside the daemon",
    "hivemind/lifecycle/bootstrap.py": "before there is a cluster",
    "hivemind/lifecycle/obtain.py": "likewise",
    "hivemind/peer/join.py": "checks a certificate as TLS does",
    "hivemind/machine/examination.py": "examines the machine's clock",
    "hivemind/node/predecessors.py": "compares with the time of a file",
    "hivemind/observability/logs.py": "stamps the lines of this machine",
    "hivemind/recovery/restoring.py": "runs without a daemon",
    **dict.fromkeys(("hivemind/cli/", "hivemind/watching/", "hivemind/terminal/"), "a client"),
    **dict.fromkeys(("runtime/engine/", "runtime/gateway/", "runtime/agent.py"), "compares with the engine's times"),
    **dict.fromkeys(("runtime/node/vitals.py", "runtime/history/sampler.py"), "stamps measurements"),
    **dict.fromkeys(
        ("runtime/network/", "runtime/proxy/", "runtime/volumes/fence/"), "compares with the kernel or a program"
    ),
    **dict.fromkeys(("runtime/volumes/sizes.py", "runtime/volumes/tree_copy.py"), "compares with the times of files"),
    "runtime/volumes/backups/increments.py": "compares with the times of files",
    **dict.fromkeys(("runtime/backups/repository/files.py", "runtime/backups/capture/session.py"), "likewise"),
    "runtime/backups/repository/restic/backup.py": "likewise",
    "runtime/volumes/pool/volumes.py": "stamps a file, as the engine does",
    "runtime/volumes/mirrors/stamps.py": "takes the larger of two clocks' ages",
    "runtime/request_errors.py": "reads another server's date",
}


@pytest.mark.slow
def test_only_the_listed_modules_read_the_clock_of_the_machine():
    paths = (path for package in ("api", "consensus", "hivemind", "runtime") for path in (ROOT / package).rglob("*.py"))
    found = [
        str(path.relative_to(ROOT)) for path in paths if re.search(r"time\.time\b|datetime\.now\(", path.read_text())
    ]
    assert [name for name in found if not name.startswith(tuple(OWN_CLOCK))] == [], "use consensus.clock.now_s"
    assert [start for start in OWN_CLOCK if not any(name.startswith(start) for name in found)] == []


def boot(error_s, off_s):
    """Start a single node whose previous daemon had the right time, `off_s` ago."""
    machines = Machines(error_s)
    machines.clocks[0].start(last_s=machines.true_s - off_s)
    return machines, machines.clocks[0]


@pytest.mark.parametrize("error_s", ERRORS_S)
def test_a_wrong_clock_at_a_boot_neither_goes_back_nor_expires_anything(error_s):
    machines, clock = boot(error_s, off_s=60)
    machines.compare(100)
    assert (clock.is_doubted, clock.is_trusted) == (True, False)
    assert clock.limit_s(clock.now_s()) == machines.true_s - 60 <= clock.now_s()
    machines.errors_s[0] = 0
    assert machines.list_errors() == [0]


def test_a_long_outage_is_believed_once_the_clock_has_settled():
    assert not boot(0, off_s=60)[1].is_doubted
    machines, clock = boot(0, off_s=3e7)
    assert (machines.list_errors(), clock.is_doubted) == ([0], True)
    machines.compare(SETTLED_S)
    assert clock.limit_s(machines.true_s) == machines.true_s
