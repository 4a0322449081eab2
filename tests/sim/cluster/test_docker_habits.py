"""Tests services that rely on Docker's behaviour: slow starts, maintenance modes and workers that exit on purpose."""

import json
import time

import pytest
import trio

from tests.sim.cluster.test_advice import list_alerts, list_commands, run_cli
from tests.sim.cluster.test_measured_states import call_api
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow


def deploy(cluster, **service):
    file = cluster.data_dir / "compose.yaml"
    file.write_text(json.dumps({"services": {"web": {"image": "x", "restart": "always", **service}}}))
    return cluster.cli(1, "stack", "deploy", "shop", "-c", str(file))


def fetch_app(cluster):
    return call_api(cluster, "GET", "/apps/web?namespace=shop")


def list_failures(cluster):
    return [each["message"] for each in list_alerts(cluster, 1).values() if each["kind"] == "app-failing"]


def test_a_migration_at_startup_runs_once_and_a_broken_update_fails_promptly(simulate, tmp_path):
    ready, starts = tmp_path / "ready", []

    async def migrate(process):
        starts.append(process)
        await trio.sleep(60)
        ready.touch()
        await trio.sleep_forever()

    cluster = simulate(nodes=1, programs={"migrate": migrate})
    for _ in range(2):
        done = deploy(cluster, command="migrate", healthcheck={"test": f"test -e {ready}", "interval": "10s"})
        assert (done.returncode, len(starts)) == (0, 1), done.stderr
    began_s = time.monotonic()
    done = deploy(cluster, command="migrate", healthcheck={"test": "false", "interval": "10s"})
    assert done.returncode == 1
    assert "start_period" in done.stderr
    assert time.monotonic() - began_s < 45


def test_a_maintenance_mode_raises_an_alert_and_restarts_nothing(simulate, tmp_path):
    cluster, ready = simulate(nodes=1), tmp_path / "ready"
    ready.touch()
    check = {"test": f"test -e {ready}", "interval": "2s"}
    done = deploy(cluster, command="sleep 9999", healthcheck=check, volumes=["/data"])
    assert done.returncode == 0, done.stderr
    ready.unlink()
    (message,) = wait_until(lambda: list_failures(cluster), 10, poll_s=1)
    assert "30 minutes" in message
    time.sleep(55)  # simulated
    ready.touch()
    wait_until(lambda: not list_failures(cluster), 10, poll_s=1)
    assert [(each["health"], each["restart_count"]) for each in fetch_app(cluster)["containers"]] == [("healthy", 0)]


def test_a_worker_that_exits_on_purpose_passes_its_deploys_without_an_alert(simulate):
    cluster = simulate(nodes=1, options=["--deploy-watch", "40"])
    pause = {"restart_policy": {"condition": "any", "delay": "2s"}}
    for command, more in (("sleep 15", {}), ("sleep 14", {"update_config": {"monitor": "40s"}})):
        done = deploy(cluster, command=command, deploy=pause | more)
        assert done.returncode == 0, done.stderr
    seen = set()
    for _ in range(18):
        time.sleep(1)  # simulated
        app = fetch_app(cluster)
        seen.add(app["containers"][0]["status"])
        assert (app["status"], list_failures(cluster)) == ("running", [])
        assert call_api(cluster, "GET", "/health")["components"]["containers"]["unhealthy"] == 0
    assert seen >= {"running", "completed"}
    assert app["containers"][0]["restart_count"] >= 3
    assert deploy(cluster, command="true").returncode == 1


@pytest.mark.parametrize("end", ["removed", "killed", "crashed"])
def test_the_alert_about_a_service_without_a_restart_policy_names_the_command_that_starts_it(simulate, end):
    cluster = simulate(nodes=1)
    assert deploy(cluster, command="sleep 9999", restart="no").returncode == 0
    engine = cluster.node(1).engine
    (engine_id,) = engine.processes

    async def end_container():
        if end != "removed":
            engine.die(engine_id, 1 if end == "crashed" else 137)
        if end != "crashed":
            await engine.remove(engine_id, force=True)

    cluster.loop.run(end_container)
    wait_until(lambda: list_failures(cluster), 30, poll_s=1)
    (alert,) = json.loads(run_cli(cluster, 1, "alert", "ls", "-o", "json"))
    commands = list_commands(alert["message"])
    assert [words[0] for words in commands] == (["logs", "start"] if end == "crashed" else ["start"])
    (step,) = json.loads(run_cli(cluster, 1, "stack", "info", "shop", "-o", "json"))["next_steps"]
    assert step["action"] == ("view_logs" if end == "crashed" else "start")
    for words in [step["command"]] if end == "removed" else commands:
        run_cli(cluster, 1, *words)
    wait_until(lambda: fetch_app(cluster)["status"] == "running" and not list_failures(cluster), 30, poll_s=1)
