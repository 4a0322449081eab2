"""Tests the CLI's output for unobservable containers, exited apps, and times without a time zone."""

import json

import pytest

from tests.sim.cluster.test_advice import list_alerts, run_cli
from tests.support.apps import deploy
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

WEB = {"name": "web", "image": "web", "command": ["sleep", "600"], "replicas": 1}


def test_containers_are_unknown_while_their_engine_is_down(simulate):
    cluster = simulate(nodes=1)
    deploy(cluster, 1, WEB)

    def observe():
        ((container,), (app,), health) = (
            json.loads(cluster.cli(1, *words, "-o", "json").stdout)
            for words in (("ps", "-a"), ("app", "ls"), ("status",))
        )
        return container["status"], app["status"], health["components"]["containers"]["unhealthy"]

    assert observe() == ("running", "running", 0)
    cluster.node(1).engine.down = True
    cluster.loop.call(cluster.node(1).engine.break_events)
    wait_until(lambda: any(key.startswith("engine-unavailable") for key in list_alerts(cluster, 1)), 60, poll_s=1)
    assert observe() == ("unknown", "unknown", 1)
    assert "systemctl start docker" in cluster.cli(1, "status").stderr.splitlines()[0]
    cluster.node(1).engine.down = False
    wait_until(lambda: observe() == ("running", "running", 0), 60, poll_s=1)


def test_wait_points_out_an_exited_app_with_a_domain(simulate):
    cluster = simulate(nodes=1)
    routes = [{"domain": "shop.test", "port": 80}]
    deploy(
        cluster,
        1,
        {**WEB, "command": ["true"], "restart": {"policy": "no"}, "routes": routes, "ports": [{"container_port": 80}]},
        running=False,
    )
    assert "nothing serves shop.test" in run_cli(cluster, 1, "wait", "web")


def test_commands_say_how_they_read_a_time_without_a_zone(simulate):
    cluster = simulate(nodes=1)
    deploy(cluster, 1, WEB)
    for words in (("logs", "web"), ("events",), ("usage",), ("app", "requests", "web")):
        assert "is 2026-03-01 14:02:00 UTC" in cluster.cli(1, *words, "--since", "2026-03-01 14:02").stderr, words
        for exact in ("2026-03-01T14:02:00Z", "5m", "1772373720"):
            assert "The time is" not in cluster.cli(1, *words, "--since", exact).stderr


def test_changing_your_own_password_prompts_for_the_current_one(simulate, monkeypatch):
    cluster = simulate(nodes=1)
    typed = {"Current password": cluster.admin_password, "New password": "a much longer password"}
    monkeypatch.setattr("hivemind.cli.commands.access.user.ask_password", lambda text, **_: typed[text])
    assert "Password changed" in run_cli(cluster, 1, "user", "password", "admin")
