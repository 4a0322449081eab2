"""Tests cluster time when a node's clock jumps or starts wrong."""

import random
import re
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from consensus.clock import LEAP_S, SETTLED_S, Clock, ClockReading, StoredClockState
from consensus.clock_steps import TOLERANCE_S

ERRORS_S = (3600, -3600, 365 * 86400, -365 * 86400)


class Machines:
    """`errors_s` says by how much each machine's clock is ahead."""

    def __init__(self, *errors_s):
        self.true_s, self.errors_s = 1.8e9, list(errors_s)
        self.records = {}
        self.clocks = [self.start(number) for number in range(len(errors_s))]

    def start(self, number, record=None):
        clock = Clock(lambda: self.true_s + self.errors_s[number], lambda: self.true_s - 1e9 - number)
        clock.start(record=record)
        return clock

    def compare(self, seconds=2):
        self.true_s += seconds
        for clock in self.list_running():
            clock.compare([other.read() for other in self.list_running() if other is not clock], len(self.records))

    def list_running(self):
        return [clock for number, clock in enumerate(self.clocks) if number not in self.records]

    def stop(self, number):
        self.records[number] = self.clocks[number].make_record()

    def resume(self, number):
        clock = self.clocks[number] = self.start(number, self.records.pop(number))
        clock.compare([other.read() for other in self.list_running() if other is not clock], len(self.records))

    def list_errors(self):
        return [round(clock.now_s() - self.true_s) for clock in self.clocks]


@pytest.mark.slow
@given(st.sampled_from([1, 2, 3, 5]), st.lists(st.sampled_from([*ERRORS_S, 0]), min_size=1, max_size=6), st.data())
def test_no_daemon_follows_a_jump_of_a_single_clock(count, errors_s, data):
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
def test_a_node_that_starts_with_a_wrong_clock_adopts_the_cluster_time(count, error_s):
    machines = Machines(*[0] * count)
    machines.compare(60)
    machines.errors_s[0] = error_s
    machines.clocks[0] = machines.start(0)
    assert not machines.clocks[0].can_sign_certificates
    for seconds in (0, 10 * SETTLED_S):
        machines.compare(seconds)
        assert (machines.list_errors(), round(machines.clocks[0].error_s)) == ([0] * count, error_s)


def test_a_node_that_starts_before_its_certificate_follows_only_the_correction():
    machines = Machines(-3e7)
    machines.clocks[0].start(earliest_s=machines.true_s - 3600)
    for error_s, followed_s in ((-6e7, -3e7), (0, 0), (3e7, 0), (-3e7, 0), (3600, 0)):
        machines.errors_s[0] = error_s
        assert machines.list_errors() == [followed_s]


def test_a_corrected_majority_is_followed_once_it_has_settled():
    machines = Machines(3600, 3600, 3600)
    machines.compare()
    machines.errors_s[:2] = 0, 0
    machines.compare()
    assert machines.list_errors() == [3600] * 3
    machines.compare(SETTLED_S)
    assert (machines.list_errors(), round(machines.clocks[2].error_s)) == ([0, 0, 0], 3600)


def test_a_single_node_follows_its_clock_once_that_has_settled():
    machines = Machines(-3600)
    machines.errors_s[0] = 0
    machines.compare()
    assert machines.list_errors() == [-3600]
    machines.compare(SETTLED_S)
    assert (machines.list_errors(), machines.clocks[0].error_s) == ([0], 0)


def test_cluster_time_does_not_follow_a_drifting_clock():
    machines = Machines(0, 0, 0)
    for _ in range(60):
        machines.errors_s[0] += 1
        machines.compare()
        assert abs(machines.list_errors()[0]) <= TOLERANCE_S
    assert round(machines.clocks[0].error_s) == 60


ROOT = Path(__file__).parents[2]
OWN_CLOCK = {
    "consensus/clock.py": "the clock itself",
    "hivemind/certificates/lego/fake_acme_server.py": "for a program on this machine",
    "hivemind/cloud/": "signs requests, and reads the providers' answers",
    "hivemind/installation/watcher.py": "runs beside the daemon",
    "hivemind/lifecycle/bootstrap_discovery.py": "before there is a cluster",
    "hivemind/lifecycle/node_identity.py": "likewise",
    "hivemind/peer/join_client.py": "checks a certificate as TLS does",
    "hivemind/machine/doctor.py": "examines the machine's clock",
    "hivemind/node/host/leftover_processes.py": "compares with the time of a file",
    "hivemind/observability/logging_setup.py": "stamps the lines of this machine",
    "hivemind/recovery/restore_from_state_backup.py": "runs without a daemon",
    **dict.fromkeys(("hivemind/cli/", "hivemind/progress/", "hivemind/terminal/"), "a client"),
    **dict.fromkeys(
        ("runtime/engine/", "runtime/container_gateway/", "hivemind/node/components/containers.py"),
        "compares with the engine's times",
    ),
    **dict.fromkeys(("runtime/node/resource_sampler.py", "runtime/usage_history/sampler.py"), "stamps measurements"),
    **dict.fromkeys(
        ("runtime/network/", "runtime/proxy/", "runtime/volumes/fence/"), "compares with the kernel or a program"
    ),
    **dict.fromkeys(
        ("runtime/volumes/sizes.py", "runtime/volumes/copying/tree_copy.py"), "compares with the times of files"
    ),
    "runtime/volumes/backups/incremental_store.py": "compares with the times of files",
    **dict.fromkeys(
        ("runtime/backups/repository/legacy_file_backups.py", "runtime/backups/capture/session.py"), "likewise"
    ),
    "runtime/backups/capture/directory_scan.py": "likewise",
    "runtime/backups/repository/restic/backup.py": "likewise",
    "runtime/volumes/pool/volumes.py": "stamps a file, as the engine does",
    "runtime/volumes/mirrors/lag_clock.py": "takes the larger of two clocks' ages",
    "runtime/request_errors.py": "reads another server's date",
}


@pytest.mark.slow
def test_only_the_listed_modules_read_the_system_clock():
    paths = (path for package in ("api", "consensus", "hivemind", "runtime") for path in (ROOT / package).rglob("*.py"))
    found = [
        str(path.relative_to(ROOT)) for path in paths if re.search(r"time\.time\b|datetime\.now\(", path.read_text())
    ]
    assert [name for name in found if not name.startswith(tuple(OWN_CLOCK))] == [], "use consensus.clock.now_s"
    assert [start for start in OWN_CLOCK if not any(name.startswith(start) for name in found)] == []


def boot_single_node(error_s, off_s):
    """Start a single node whose previous daemon had the right time, `off_s` ago."""
    machines = Machines(error_s)
    machines.clocks[0].start(record=StoredClockState(machines.true_s - off_s))
    return machines, machines.clocks[0]


@pytest.mark.parametrize("error_s", ERRORS_S)
def test_a_wrong_clock_at_boot_neither_rewinds_time_nor_expires_anything(error_s):
    machines, clock = boot_single_node(error_s, off_s=60)
    machines.compare(100)
    assert (clock.has_unconfirmed_jump, clock.is_trusted) == (True, False)
    assert clock.cap_at_trusted_time(clock.now_s()) == machines.true_s - 60 <= clock.now_s()
    machines.errors_s[0] = 0
    assert machines.list_errors() == [0]


def test_a_long_outage_is_accepted_once_the_clock_has_settled():
    assert not boot_single_node(0, off_s=60)[1].has_unconfirmed_jump
    machines, clock = boot_single_node(0, off_s=3e7)
    assert (machines.list_errors(), clock.has_unconfirmed_jump) == ([0], True)
    machines.compare(SETTLED_S)
    assert clock.cap_at_trusted_time(machines.true_s) == machines.true_s


@pytest.mark.parametrize("count", [2, 3, 4])
@pytest.mark.parametrize("error_s", [-600, 600, *ERRORS_S])
@pytest.mark.parametrize("off_s", [20, 2 * LEAP_S])
def test_a_restart_does_not_change_the_estimated_clock_errors(count, error_s, off_s):
    machines = Machines(*[0] * count)
    machines.compare(60)
    machines.errors_s[: count // 2] = [error_s] * (count // 2)
    machines.compare()
    for number in [*reversed(range(count)), *range(count)]:
        machines.compare(SETTLED_S)
        machines.stop(number)
        machines.compare(off_s)
        machines.resume(number)
        machines.compare()
        assert [round(clock.error_s) for clock in machines.clocks] == machines.errors_s


def test_an_upgraded_node_keeps_its_time_although_an_older_daemon_has_run_longer():
    machines, clock = boot_single_node(0, off_s=20)
    clock.compare([ClockReading(machines.true_s + 864_000, machines.true_s + 864_000, 1000.0, False)])
    assert machines.list_errors() == [0]


def test_the_downtime_of_one_node_delays_no_deletion():
    machines = Machines(0, 0, 0)
    machines.compare()
    stamp_s = machines.true_s
    machines.stop(0)
    machines.compare(86_400)
    machines.resume(0)
    machines.compare()
    assert [clock.steps.delay_s(stamp_s) for clock in machines.clocks] == [0, 0, 0]


def compute_age_s(clock, stamp_s):
    return clock.cap_at_trusted_time(clock.now_s()) - stamp_s - clock.steps.delay_s(stamp_s)


def check_history(seed):
    """Set any subset of the clocks, and stop and start any subset of the nodes. Compare all ages with true time."""
    rng = random.Random(seed)
    count, errors_s = rng.choice([1, 2, 3, 5]), [0, 0, 0, *(each * 3600 for each in (-9000, -240, -9, 9, 240, 9000))]
    machines, stamps = Machines(*[rng.choice(errors_s)] * count), []
    machines.compare()
    for _ in range(12):
        action, error_s = rng.choice(["set", "set", "stop", "start", "boot"]), rng.choice(errors_s)
        chosen = rng.sample(range(count), rng.choice([count, rng.randint(1, count)]))
        for number in chosen:
            if action in ("stop", "boot") and number not in machines.records:
                machines.stop(number)
            if action in ("set", "boot"):
                machines.errors_s[number] = error_s
        for number in chosen:
            if action in ("start", "boot") and number in machines.records:
                machines.resume(number)
        for seconds in (2, 2, *rng.choice([(25,), (SETTLED_S, 2), (SETTLED_S, 2, 2000)])):
            machines.compare(seconds)
            machines.compare(0)
            # Without a quorum, nothing is stored or deleted.
            if len(running := machines.list_running()) > count / 2:
                stamps.append((rng.choice(running).now_s(), machines.true_s))
                leader = rng.choice(running)
                early_s = max(compute_age_s(leader, stamp_s) - (machines.true_s - at_s) for stamp_s, at_s in stamps)
                assert early_s <= 2 * TOLERANCE_S, f"seed {seed}"

    machines.errors_s[:] = [0] * count
    for number in list(machines.records):
        machines.resume(number)
    for seconds in (2, SETTLED_S, 2):
        machines.compare(seconds)
    assert machines.list_errors() == [0] * count, f"seed {seed}"
    machines.compare(86_400)
    for stamp_s, _ in stamps:
        if stamp_s < machines.true_s - 86_400:
            assert compute_age_s(machines.clocks[0], stamp_s) >= 86_400 - LEAP_S, f"seed {seed}"


@pytest.mark.slow
@pytest.mark.parametrize("seeds", [range(150), pytest.param(range(150, 3000), marks=pytest.mark.soak)])
def test_no_sequence_of_clock_changes_makes_data_seem_older_than_it_is(seeds):
    for seed in seeds:
        check_history(seed)


@pytest.mark.slow
def test_every_module_that_deletes_by_age_allows_for_clock_jumps():
    texts = {path: path.read_text() for each in ("hivemind", "runtime") for path in (ROOT / each).rglob("*.py")}
    assert [path for path, text in texts.items() if "clock.expiry_s(" in text and "clock.get_steps()" not in text] == []
