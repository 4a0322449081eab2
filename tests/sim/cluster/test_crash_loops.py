"""Tests that a daemon that keeps crashing raises an alert, and sends no heartbeat."""

import time

from hivemind.alerting.senders import NotificationSender
from hivemind.node.monitors import crash_loop
from tests.support.waiting import wait_until


def test_a_crash_loop_is_reported_and_stops_the_heartbeat(simulate, monkeypatch):
    beats = []

    async def send(self, receiver, notice):
        beats.append(receiver.name)
        return ""

    def call(method, path, body=None):
        with cluster.client(1) as client:
            return client.request(method, f"/api{path}", json=body).raise_for_status().json()["data"]

    def list_alerts():
        return [each["id"] for each in call("GET", "/alerts")["alerts"] if each["kind"] == "daemon-restarting"]

    def restart(end):
        end()
        beats.clear()
        node.start()
        cluster.wait_ready([1])

    monkeypatch.setattr(NotificationSender, "send", send)
    monkeypatch.setattr(crash_loop, "STABLE_S", 40.0)
    cluster = simulate(nodes=1)
    node = cluster.node(1)
    node.counts_crashes = True
    call("POST", "/security/secrets/create", {"name": "url", "value": "https://monitor.example/ping"})
    call("POST", "/alert-receivers", {"name": "monitor", "heartbeat": {"secret": "url", "interval": "10s"}})
    for end in (node.kill9, node.sigterm, node.kill9, node.kill9):
        restart(end)
        wait_until(lambda: beats, 30, "a heartbeat")
        assert not list_alerts()

    restart(node.kill9)
    assert wait_until(list_alerts, 10, "the alert") == [f"daemon-restarting.{node.name}"]
    assert "degraded" in cluster.cli(1, "status").stdout
    time.sleep(15)
    assert not beats
    wait_until(lambda: beats and not list_alerts(), 60, "the end of the loop")
