"""Tests the availability of a typical site during machine faults. `-s` shows the measurements.

HIVEMIND_SITE_FAULTS chooses the cases of `test_the_site_survives_each_database_fault`. HIVEMIND_SITE_SEED and
HIVEMIND_SITE_SECONDS are for `test_the_site_survives_random_fault_histories`.
"""

import os
import random
import re
import signal
import subprocess
import sys
import time
from contextlib import ExitStack, suppress
from functools import partial

import pytest

from tests.e2e import site_faults
from tests.e2e.copied_databases import NOT_YET
from tests.e2e.visited_site import WAIT_S, download_slowly, measure_longest_gap, open_visited_site
from tests.support.program_images import missing_programs
from tests.support.waiting import wait_until

SECONDS = float(os.environ.get("HIVEMIND_SITE_SECONDS", "3600"))
pytestmark = [
    pytest.mark.lab,
    pytest.mark.btrfs,
    pytest.mark.keepalived,
    pytest.mark.haproxy,
    pytest.mark.skipif(missing_programs() is not None, reason=f"not installed: {missing_programs()}"),
    pytest.mark.timeout(1800 + SECONDS),
]


@pytest.fixture
def site(tmp_path, request):
    with open_visited_site(tmp_path, is_managed=getattr(request, "param", "") == "database") as opened:
        yield opened


with_both_databases = pytest.mark.parametrize("site", ["copies", "database"], indirect=True)


def name_role(site, number):
    name = site.cluster.node(number).name
    roles = sorted({each["app"] for each in site.list_containers() if each["node_id"] == name} - {"api"})
    roles += ["leader"] * (site.cluster.leader(site.hosts.door) == number)
    roles += ["address"] * (site.hosts.wait_holder() == number)
    return f"node {number} ({', '.join(roles)})"


def wait_failover(site, number):
    def has_moved():
        return site.cluster.number_of(site.read_replication()["writer"]) != number

    wait_until(has_moved, WAIT_S, site.describe, poll_s=0.5, errors=NOT_YET)
    site.wait_commit(time.time())


def check_harmless(site, number, fault, length_s=0):
    """The machine and its containers go on. The length of a fault is no wait for a result."""
    before, is_writer = site.map_engine_ids(), site.find_node("db") == number
    with site.visit() as client:
        with fault(site, number):
            time.sleep(length_s)
        site.wait_repaired()
        client.wait_steady(time.monotonic())
    after = site.map_engine_ids()
    # Only `web` has no data, and could run on another node.
    may_change = {"web-1", *["db-1"] * (is_writer and length_s > 8)}
    assert {name for name in before if after[name] != before[name]} <= may_change
    assert not client.list_errors(client.requests[0].began_s)
    return f"no error in {len(client.requests)} requests, commits paused {measure_longest_gap(client):.1f} s"


def check_power_cut(site, number):
    """Also checks that clients which only wait get an error: the API's, and those at the port and the domain."""
    hosts, is_writer = site.hosts, site.find_node("db") == number
    other = site.cluster.node(next(each for each in site.cluster.numbers if each != number))
    with ExitStack() as stack:
        outside = [stack.enter_context(site.wait_outside(each)) for each in (other.address, hosts.address4) * is_writer]
        if site.find_node("web") == number:
            outside.append(stack.enter_context(download_slowly(other.address)))
        # The holder tells the other candidates of a connection within a second.
        site.wait_commit(time.time() + 2)
        cut_s = time.time()
        with site_faults.cut_power(site, number):
            off_s = time.time()
            assert all(ended[0] > cut_s for ended in outside if ended), site.read_keepalived_logs()
            site.cluster.wait_status(hosts.door, number, "lost")
            lost_s = time.time()
            assert site.read_status() != "healthy"
            gap_s = site.wait_commit(off_s) + off_s - cut_s
            wait_until(lambda: all(outside), 30, lambda: f"errors of the clients that wait outside: {outside}")
            errors_s = [ended[0] for ended in outside]
            if is_writer:
                site.wait_idle_clients_reset(cut_s)
                errors_s.append(site.read("woken"))
    waited = ", ".join(f"{each - lost_s:.1f}" for each in errors_s) or "none"
    return f"commits again after {gap_s:.1f} s; errors of waiting clients, in seconds after the loss: {waited}"


def check_outage(site, number, fault, *, alert=""):
    """While the fault lasts, the site must work again without a person, and `status` must not call it healthy."""
    is_writer, began_s = site.find_node("db") == number, time.time()
    with site.visit() as client, fault(site, number):
        site.wait_commit(time.time()) if not is_writer else wait_failover(site, number)
        client.wait_steady(time.monotonic())
        if is_writer:
            assert site.read_status() != "healthy"
            assert alert in site.cluster.cli(site.hosts.door, "alert", "ls").stdout
        served_s = time.time() - began_s
    return f"commits paused {measure_longest_gap(client):.1f} s, and were steady after {served_s:.0f} s"


def check_stopped_daemon(site, number):
    """The daemon has missed the failover. Once it is back, the clients that wait on its machine get an error, too."""
    is_writer, began_s = site.find_node("db") == number, time.time()
    line = check_outage(site, number, site_faults.stop_daemon)
    if is_writer:
        site.wait_repaired()
        site.wait_idle_clients_reset(began_s)
    return line


def check_engine_restart(site, number, *, is_missed=False):
    """As in an upgrade of Docker. The database's network ends first, and its clients must get an error all the same.

    `is_missed`: another node's daemon is down meanwhile.
    """
    is_writer, began_s = site.find_node("db") == number, time.time()
    # Like a database that takes its time to shut down.
    for pid in site.cluster.node(number).host.pids("postgres"):
        with suppress(ProcessLookupError):
            os.kill(pid, signal.SIGSTOP)
    with ExitStack() as stack:
        if is_missed:
            stack.enter_context(site_faults.stop_daemon(site, number % 3 + 1))
        with site_faults.stop_engine(site, number):
            pass
        site.wait_commit(time.time())
    site.wait_repaired()
    if is_writer:
        site.wait_idle_clients_reset(began_s, but=number)
    return f"all was well after {time.time() - began_s:.0f} s"


def check_full_node(site, _):
    """The copy is on a node without room for the database, so the volume moves on."""
    writer = site.find_node("db")
    (full,) = (each["node_id"] for each in site.read_replication()["copies"] if each["role"] == "copy")
    with site_faults.reserve_memory(site, site.cluster.number_of(full)):
        line = check_outage(site, writer, site_faults.cut_cable)
        assert site.cluster.node(site.find_node("db")).name != full
    return line


def check_power_cut_of_all(site, _):
    """For longer than `max_loss`. The writer returns last."""
    writer, hosts = site.find_node("db"), site.hosts
    # The leader has then noted that the copy keeps up.
    site.wait_commit(time.time() + 15)
    for number in site.cluster.numbers:
        site.cluster.node(number).host.pause("host")
    for number in site.cluster.numbers:
        hosts.cut_power(number)
    time.sleep(65)
    began_s = time.time()
    for number in set(site.cluster.numbers) - {writer}:
        hosts.boot(number)
    hosts.away = {writer}
    wait_failover(site, writer)
    gap_s = time.time() - began_s
    hosts.boot(writer)
    return f"commits again {gap_s:.1f} s after two machines began to boot"


def check_override(site, _):
    """The other machines are off, so the writer is fenced until an admin says that they are."""
    writer = site.cluster.node(site.find_node("db"))
    with ExitStack() as stack:
        for number in set(site.cluster.numbers) - {writer.number}:
            stack.enter_context(site_faults.cut_power(site, number))
        wait_until(lambda: not site.accepts_commits(writer.number), WAIT_S, "the fence")
        assert "hivemind help recovery" in site.cluster.cli(writer.number, "status").stderr
        command = "hivemind admin unfence --data-dir /var/lib/hivemind"
        writer.host.exec(sys.executable, "-m", *command.replace("/var/lib/hivemind", str(writer.data_dir)).split())
        wait_until(lambda: site.accepts_commits(writer.number), WAIT_S, "the database")
    return "the database has answered without a majority"


CASES = {
    "short stall": partial(check_harmless, fault=site_faults.stall, length_s=8),
    "long stall": partial(check_harmless, fault=site_faults.stall, length_s=30),
    "restart": partial(check_harmless, fault=site_faults.restart_daemon),
    "older log": partial(check_harmless, fault=site_faults.restore_old_log),
    "power": check_power_cut,
    "cable": partial(check_outage, fault=site_faults.cut_cable),
    "stop": check_stopped_daemon,
    "disk": partial(check_outage, fault=site_faults.break_disk, alert="pool-failed"),
    "engine": partial(check_outage, fault=site_faults.stop_engine),
    "engine restart": check_engine_restart,
    "missed engine restart": partial(check_engine_restart, is_missed=True),
    "full node": check_full_node,
    "all power": check_power_cut_of_all,
    "no majority": check_override,
}
OVERLAPPING = (
    site_faults.cut_power,
    site_faults.cut_cable,
    site_faults.stall,
    site_faults.stop_daemon,
    site_faults.restart_daemon,
    site_faults.break_disk,
    site_faults.stop_engine,
    site_faults.fill_pool,
    site_faults.drain,
)


@pytest.fixture
def note(figure):
    def note(line):
        print(line, flush=True)
        figure(line)

    return note


def run_case(site, name, number, note):
    role = name_role(site, number)
    print(f"{name} of {role} begins", flush=True)
    line = CASES[name](site, number)
    site.wait_repaired()
    note(f"{name} of {role}: {line}")


def run_pair(site, rng, note):
    """Two faults of two machines overlap, or follow each other at once. After their end, no person is needed."""
    writer = site.find_node("db")
    numbers = [writer, rng.choice([each for each in site.cluster.numbers if each != writer])]
    rng.shuffle(numbers)
    faults, overlaps = rng.sample(OVERLAPPING, 2), rng.random() < 0.7
    if faults[1] is site_faults.drain:
        # It could not begin without a majority.
        faults.reverse()
    first, second = (
        f"{fault.__name__} of {name_role(site, each)}" for fault, each in zip(faults, numbers, strict=True)
    )
    history = f"{first} {'with' if overlaps else 'before'} {second}"
    print(f"{history} begins", flush=True)
    with ExitStack() as stack:
        for fault, number in zip(faults, numbers, strict=True):
            stack.enter_context(fault(site, number))
            time.sleep(rng.uniform(0, 20))
            if not overlaps:
                stack.close()
    ended_s = time.time()
    site.wait_repaired()
    note(f"{history}: all was well {time.time() - ended_s:.0f} s after their end")


@pytest.mark.guarantee
def test_the_site_survives_a_stall_and_a_power_cut(site, note):
    run_case(site, "short stall", site.find_node("cache"), note)
    run_case(site, "power", site.find_node("db"), note)


@pytest.mark.soak
@with_both_databases
def test_the_site_survives_each_database_fault(site, note):
    for name in os.environ.get("HIVEMIND_SITE_FAULTS", ",".join([*CASES, *["power"] * 9])).split(","):
        run_case(site, name, site.find_node("db"), note)


@pytest.mark.soak
@pytest.mark.parametrize("has_hung", [False, True], ids=["killed", "hung"])
def test_a_daemon_returns_after_its_replica_was_replaced(site, has_hung):
    """Its proxy has gone on with the old replica, which must not end before the proxy has the new one."""
    number = site.find_node("web")
    node = site.cluster.node(number)
    leave, come_back = (node.sigstop, node.sigcont) if has_hung else (node.kill9, node.start)
    with site.visit(node.address) as client:
        site.hosts.away.add(number)
        leave()

        def is_replaced():
            found = [each for each in site.list_containers() if each["app"] == "web"]
            return [(each["status"], each["node_id"] == node.name) for each in found] == [("running", False)]

        wait_until(is_replaced, WAIT_S, site.describe, errors=NOT_YET)
        come_back()
        site.wait_repaired()
        client.wait_steady(time.monotonic())
    assert not client.list_errors(client.requests[0].began_s)


@pytest.mark.soak
def test_the_site_survives_a_stall_of_each_daemon(site, note):
    for name in ("short stall", "long stall"):
        for number in site.cluster.numbers:
            run_case(site, name, number, note)


@pytest.mark.soak
@with_both_databases
def test_the_site_survives_random_fault_histories(site, note):
    rng, until_s = random.Random(int(os.environ.get("HIVEMIND_SITE_SEED", "0"))), time.monotonic() + SECONDS
    while time.monotonic() < until_s:
        if rng.random() < 0.6:
            run_pair(site, rng, note)
        else:
            run_case(site, rng.choice(sorted(CASES)), rng.choice(site.cluster.numbers), note)


@pytest.mark.soak
def test_nothing_is_replaced_or_fenced_under_load(site, note):
    before = site.map_engine_ids()
    with ExitStack() as stack:
        for _ in range(10 * (os.cpu_count() or 2)):
            burner = stack.enter_context(subprocess.Popen([sys.executable, "-c", "while True: pass"]))
            stack.callback(burner.kill)
        client = stack.enter_context(site.visit())
        time.sleep(min(600, SECONDS))
    site.wait_repaired()
    assert site.map_engine_ids() == before
    assert not re.findall(
        "replica_fenced|udp open|check the MTU", "".join(each.log.read_text() for each in site.cluster.nodes)
    )
    note(f"under load: {len(client.list_errors())} of {len(client.requests)} requests failed")
