"""Tests apps and jobs that an earlier version accepted with an unresolved secret reference."""

import re

import pytest

from tests.sim.cluster.test_advice import list_alerts, list_commands, run_cli
from tests.support.apps import deploy
from tests.support.leaders import followers, leader, wait_all_voting
from tests.support.waiting import wait_until

REFERENCE = "$(HIVEMIND_SECRET_KEY)"
WEB = {"name": "web", "namespace": "shop", "image": "web", "replicas": 3, "command": ["sleep", "9999"]}
pytestmark = pytest.mark.slow


def list_unresolved(cluster, number=1):
    return [each for each in list_alerts(cluster, number).values() if each["kind"] == "unresolved-secret"]


def test_an_app_fails_over_and_keeps_its_alert_until_the_advice_is_followed(simulate, monkeypatch, tmp_path):
    cluster = simulate(nodes=3)
    wait_all_voting(cluster)
    with monkeypatch.context() as earlier_version:
        earlier_version.setattr("api.dispatch.call.check_secret_references", lambda *_: [])
        deploy(cluster, 1, WEB | {"env": {"PASSWORD": REFERENCE}})
    (alert,) = wait_until(lambda: list_unresolved(cluster), 10)
    assert alert["severity"] == "critical"
    number = followers(cluster)[0].number

    def list_running():
        with cluster.client(number) as client:
            rows = client.get("/api/containers").json()["data"]["containers"]
        return {row["id"] for row in rows if row["status"] == "running"}

    before = list_running()
    leader(cluster).kill9()
    wait_until(lambda: list_running() - before, 300, "a replacement", poll_s=2)
    assert list_unresolved(cluster, number) == [alert]

    advice = alert["message"].replace("NAME", "password")
    (tmp_path / "password").write_text("new-password")
    run_cli(cluster, number, *list_commands(advice)[0], str(tmp_path / "password"))
    run_cli(cluster, number, "app", "update", "shop/web", *re.findall(r"`(--secret) (\S+)`", advice)[0])
    wait_until(lambda: not list_unresolved(cluster, number), 10)


@pytest.mark.parametrize(("noun", "flag"), [("secret", "--secret"), ("config-file", "--config")])
def test_a_job_with_a_reference_in_a_file_has_an_alert_until_the_file_changes(
    simulate, monkeypatch, tmp_path, noun, flag
):
    cluster, file = simulate(nodes=1), tmp_path / "settings"
    file.write_text(f"password = {REFERENCE}")
    run_cli(cluster, 1, noun, "create", "settings", str(file))
    with monkeypatch.context() as earlier_version:
        earlier_version.setattr("api.dispatch.call.check_secret_references", lambda *_: [])
        run_cli(cluster, 1, "job", "create", "--name=dump", "--image=x", "--schedule=@yearly", flag, "settings", "true")
    (alert,) = wait_until(lambda: list_unresolved(cluster), 10)
    assert f"{REFERENCE} in {noun.replace('-', ' ')} settings" in alert["message"]
    run_cli(cluster, 1, "job", "run", "dump", "--wait")
    file.write_text("password = new-password")
    run_cli(cluster, 1, noun, "update", "settings", str(file))
    wait_until(lambda: not list_unresolved(cluster), 10)
