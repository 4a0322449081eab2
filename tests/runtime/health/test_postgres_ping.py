"""Tests the PostgreSQL readiness ping against a real server."""

import pytest
import trio

from runtime.health.postgres_ping import is_rejecting_connections
from tests.runtime.databases import test_workbench
from tests.runtime.databases.test_workbench import NEW, run
from tests.support.addresses import free_port
from tests.support.waiting import wait_until

pytestmark = [*test_workbench.pytestmark, pytest.mark.slow]
site = test_workbench.site


def test_a_server_in_recovery_listens_but_is_not_ready(site):
    """The server has no role `postgres`, so the ping gets an error from the promoted server, too."""
    server, port = site.create(NEW, settings="hot_standby = off\n"), free_port("127.0.0.1")
    (server.data / "standby.signal").touch()
    server.start(f"-c listen_addresses=127.0.0.1 -p {port}")
    assert trio.run(is_rejecting_connections, "127.0.0.1", port)
    run(NEW, "pg_ctl", "promote", "-D", server.data)
    wait_until(lambda: not trio.run(is_rejecting_connections, "127.0.0.1", port), 60, "the end of the recovery")
    assert "accepting" in run(NEW, "pg_isready", "-h", "127.0.0.1", "-p", port, "-U", "postgres")
