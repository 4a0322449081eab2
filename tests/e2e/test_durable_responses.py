"""Tests that each write that a durable route has acknowledged survives a power cut, with plain files.

CI has this guarantee with SQLite, in tests/applications/test_durable_responses.py.
"""

import itertools
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import httpx2
import pytest

from tests.e2e.copied_databases import WAIT_S
from tests.e2e.file_site import PLAIN, connect, open_file_site, read_replication
from tests.support.waiting import wait_until

pytestmark = [
    pytest.mark.lab,
    pytest.mark.btrfs,
    pytest.mark.haproxy,
    pytest.mark.needs("nginx"),
    pytest.mark.soak,
    pytest.mark.timeout(900),
]


def test_acknowledged_writes_survive_a_power_cut(tmp_path):
    with open_file_site(tmp_path) as site, ThreadPoolExecutor() as pool:
        assert site.call("GET", "/stacks/files")["durable_responses"]["state"] == "active"
        writer = site.cluster.number_of(read_replication(site)["writer"])
        acknowledged, stop = [], threading.Event()

        def write(number):
            with connect(site, number) as client:
                for path in (f"/{number}-{count}" for count in itertools.count()):
                    # A request that has reached the lost replica fails.
                    with suppress(httpx2.HTTPError):
                        client.put(path, content=path).raise_for_status()
                        acknowledged.append(path)
                    if stop.wait(0.05):
                        return

        def wait_for_writes():
            count = len(acknowledged) + 10
            wait_until(
                lambda: len(acknowledged) > count, WAIT_S, lambda: f"writes: {clients}, {read_replication(site)}"
            )

        clients = [pool.submit(write, number) for number in site.cluster.numbers if number != writer]
        try:
            wait_for_writes()
            site.cut_power(writer)
            wait_for_writes()
        finally:
            stop.set()
        for each in clients:
            each.result()

        with connect(site, site.door, PLAIN) as client:
            assert [path for path in acknowledged if client.get(path).text != path] == []
        replication = read_replication(site)
        assert replication["last_failover"]["kept_responses"]
        assert not replication["auto_failover"]
        assert site.call("GET", "/stacks/files")["durable_responses"]["state"] == "degraded"
        wait_until(lambda: "responses-unconfirmed.files" in str(site.call("GET", "/alerts")), WAIT_S, "the alert")
