"""Tests that no request fails during updates, restarts and drains, including those of databases."""

import itertools
import os
import random
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from functools import partial

import pytest

from tests.applications import images
from tests.applications.application import FAILURES
from tests.applications.gitea import Gitea
from tests.applications.ntfy import Ntfy
from tests.applications.platforms import Hivemind, open_platform
from tests.applications.visitor import WAIT_S, Visitor
from tests.applications.wordpress import WordPress
from tests.support.waiting import WaitTimeout, wait_until

pytestmark = [pytest.mark.lab, pytest.mark.btrfs, pytest.mark.haproxy, pytest.mark.soak]
COUNT = int(os.environ.get("HIVEMIND_INTERRUPTIONS", "20"))
PAGES = {Gitea: "/api/v1/repos/search", WordPress: "/?feed=rss2", Ntfy: "/topic/json?poll=1&since=10s"}
"""Each of them reads the database."""


@contextmanager
def keep_reading(application, hosts, waits_s):
    """Keep a visitor at each host reloading a page. Yields the growing list of failures."""
    failures, stop = [], threading.Event()

    def read(host):
        with Visitor(application.visitor.domain, host.address, application.visitor.ca) as visitor:
            visitor.keep_alive()
            while not stop.wait(random.uniform(0, 2 * len(hosts))):
                began_s = time.monotonic()
                try:
                    visitor.get(PAGES[type(application)], follow_redirects=True).raise_for_status()
                except FAILURES as error:
                    failures.append(f"{time.strftime('%T')} at host {host.number}: {error!r}")
                waits_s.append(time.monotonic() - began_s)

    with ThreadPoolExecutor(len(hosts)) as pool:
        readers = pool.map(read, hosts)
        try:
            yield failures
        finally:
            stop.set()
            list(readers)


def find_replicas(platform, application, service):
    return platform.get("/containers", namespace=application.name, app=service)["containers"]


def update(platform, application, service, release):
    images.push(platform.registry, application.images[service == "db"], release)
    platform.update(application)


def restart(platform, application, service, _):
    platform.run("restart", f"{application.name}/{service}")


def restart_stack(platform, application, *_):
    platform.run("stack", "restart", application.name)


def drain(platform, application, service, _):
    (replica,) = find_replicas(platform, application, service)
    try:
        platform.run("node", "drain", replica["node_id"], "--wait")
    finally:
        platform.run("node", "activate", replica["node_id"])


def is_replaced(platform, application, service, before):
    replicas = find_replicas(platform, application, service)
    return [(each["id"] != before["id"], each["health"]["status"]) for each in replicas] == [(True, "healthy")]


@pytest.mark.timeout(1800 + 300 * COUNT)
@pytest.mark.parametrize("hosts", [1, 3])
def test_no_request_fails_during_planned_interruptions(hosts, tmp_path):
    with open_platform(Hivemind, tmp_path, hosts) as platform:
        applications = [platform.install(kind) for kind in PAGES]
        gitea, wordpress, _ = applications
        gitea.set_up()
        wordpress.run_installer()
        services = [(each, "db") for each in applications if each.images[1:]] + [(each, "web") for each in applications]
        operations = [restart, update, *([drain] if hosts > 1 else []), restart_stack]
        # The lengths are coprime, so each operation meets each service.
        steps = itertools.islice(zip(itertools.cycle(operations), itertools.cycle(services)), COUNT)
        failed = []
        for release, (operation, (application, service)) in enumerate(steps, 2):
            step, waits_s, failures = f"{operation.__name__} {application.name}/{service}", [], []
            try:
                platform.wait_until_healthy()
                (before,) = find_replicas(platform, application, service)
                with ExitStack() as load:
                    for each in applications:
                        failures.append(load.enter_context(keep_reading(each, platform.lab.hosts, waits_s)))
                        failures.append(load.enter_context(each.keep_writing()))
                    operation(platform, application, service, release)
                    wait_until(partial(is_replaced, platform, application, service, before), WAIT_S, step, poll_s=2)
            except (AssertionError, WaitTimeout) as error:
                failures.insert(0, [error])
            own = [str(each)[:200] for each in itertools.chain(*failures)]
            reads = f"{len(waits_s)} reads, longest {max(waits_s, default=0):.1f} s"
            print(f"event {release - 1} at {time.strftime('%T')}, {step}: {reads}, {len(own)} failed {own[:3]}")
            failed += [(step, each) for each in own]
        for each in applications:
            each.check_data()
            print(f"{each.name}: {len(each.acknowledged)} writes, all intact")
        assert not failed
