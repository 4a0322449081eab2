"""Follows the advice for a service whose host path and anonymous volume are on a lost node."""

import json
import re

import pytest

from tests.sim.cluster.test_advice import run_cli
from tests.support.leaders import followers, leader, wait_all_voting
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("source", ["message", "message without the restore", "steps"])
@pytest.mark.parametrize("is_volume", [True, False], ids=["hostpath-volume", "host-path"])
def test_the_advised_move_starts_the_service_on_another_node(simulate, tmp_path, is_volume, source):
    cluster = simulate(nodes=3)
    wait_all_voting(cluster)
    home, door = followers(cluster)[0], leader(cluster)
    (path := tmp_path / "media").mkdir()

    def run(*words):
        return run_cli(cluster, door.number, *words)

    def read(path):
        with cluster.client(door.number) as client:
            return client.get(f"/api{path}").json()["data"]

    others = [each.name for each in (door, *followers(cluster)) if each is not home]
    for name in others:
        run("node", "maintenance", name)
    web = {"image": "web", "command": ["sleep", "99999"], "volumes": [f"{path}:/media", "/rows"]}
    project = {"services": {"web": web}}
    if is_volume:
        run("volume", "create", "media", "--type", "hostpath", "--path", str(path), "--node", home.name, "-n", "shop")
        web["volumes"][0], project["volumes"] = "media:/media", {"media": {"external": True}}
    (tmp_path / "shop").mkdir()
    (file := tmp_path / "shop/compose.yaml").write_text(json.dumps(project))
    run("stack", "deploy", "-f", str(file), "shop")
    for name in others:
        run("node", "activate", name)

    (anonymous,) = (each["name"] for each in read("/volumes?namespace=shop")["volumes"] if each["type"] == "local")
    (old,) = home.engine.list_running()
    (old.volumes["/rows"] / "row").write_text("first")
    run("volume", "backup", anonymous, str(tmp_path / "backup"), "-n", "shop")

    def find_messages():
        messages = (each["message"] for each in read("/containers?namespace=shop")["containers"])
        return {each for each in messages if "which is down" in each}

    def follow(commands):
        values = {"NODE": door.name, "FILE": str(tmp_path / "backup")}
        for words in commands:
            run(*(values.get(each, each) for each in words))

    home.kill9()
    (advice,) = wait_until(find_messages, 60, poll_s=1)
    if source == "steps":
        for _ in range(2):
            steps = read("/stacks/shop")["next_steps"]
            follow(words for step in steps if (words := step["command"] or step["template"]))
    else:
        assert f"otherwise anonymous volume {anonymous} is replaced with an empty one" in advice
        commands = [each.split() for each in re.findall(r"`hivemind ([^`]+)`", advice)]
        follow(words for words in commands if source == "message" or "restore" not in words)
    (new,) = wait_until(door.engine.list_running, 60, poll_s=1)
    assert [each.read_text() for each in new.volumes["/rows"].iterdir()] == ["first"] * (source == "message")
