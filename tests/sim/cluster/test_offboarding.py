"""Tests that the manual's offboarding commands find a backup destination that the user set in another user's object."""

import time
from unittest.mock import AsyncMock

from runtime.stores.s3_store import S3Store
from tests.support.cli import command_line


def test_a_redirected_backup_schedule_is_listed_and_stops_with_an_alert(simulate, monkeypatch):
    # The node lists the target of a new schedule.
    monkeypatch.setattr(S3Store, "stored", AsyncMock(return_value=[]))
    cluster = simulate(nodes=1)
    run, password = command_line(cluster, 1), "plough nectar violin"
    target = {"type": "s3", "bucket": "company", "access_key_id": "id", "secret_access_key": "key"}
    schedule = {"name": "nightly", "volume": "data", "schedule": "@daily", "suspended": True, "target": target}
    with cluster.client(1) as client:
        client.post("/api/users", json={"username": "ann", "password": password, "role": "operator"}).raise_for_status()
        client.post("/api/volumes/create", json={"name": "data"}).raise_for_status()
        client.post("/api/backup-schedules", json=schedule).raise_for_status()
        assert run("owner", "ls", "-q", "--filter", "owner=ann").output == ""
        redirected = schedule | {"target": target | {"bucket": "private"}}
        client.put("/api/backup-schedules/nightly", json=redirected, auth=("ann", password)).raise_for_status()
    assert run("owner", "ls", "-q", "--filter", "owner=ann").output == "nightly\n"
    assert "nightly has stopped" in run("user", "delete", "ann").output
    time.sleep(5)  # simulated
    assert "chose its target.bucket" in run("alert", "ls", "-o", "json").output
