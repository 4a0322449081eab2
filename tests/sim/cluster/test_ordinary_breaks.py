"""Tests that common compose mistakes fail a deploy quickly, with a cause and a next step, while the old version serves.

Failing jobs and backups and a machine that is off are in `test_advice.py`, full volumes in `test_full_volumes.py`.
"""

import time

import pytest
import trio
from msgspec.structs import replace

from runtime.engine.errors import ImageNotFound
from runtime.health import sockets
from tests.sim.cluster.test_advice import list_commands
from tests.sim.cluster.test_measured_states import inspect_sockets, listen
from tests.sim.cluster.test_repeated_deploys import AFTER_MIGRATION, PROGRAMS, Stack, service
from tests.support.waiting import wait_until

pytestmark = pytest.mark.soak

LONGEST_S = 30
"""Simulated."""
SERVE = "test $$MODE != none && check-files || exit 3; listen 80"
WEB = service(SERVE, environment={"MODE": "on"}, ports=["28080:80"], configs=["site"], restart="always")
BREAKS = {
    "image": ({"image": "busybxo:local"}, "busybxo", "correct the image's name"),
    "port": ({"ports": ["28080:8080"], "expose": ["80"]}, "nothing listens on 8080", "set the port"),
    "command": ({"command": ["sh", "-c", "sevre"]}, "sevre: not found", "correct the command"),
    "variable": ({"environment": {"MODE": "none"}}, "exited with code 3", "wrong variable"),
    "memory": ({"command": ["outgrow"], "mem_limit": "16m"}, "memory", "raise the memory limit"),
    "config file": ({"configs": ["broken"]}, "exited with code 3", "config file"),
    "late crash": ({"command": ["listen", "80", "3"]}, "cannot find module", "check the logs"),
    "migration": (
        {"depends_on": AFTER_MIGRATION, "environment": {"MODE": "new"}},
        "relation exists",
        "check the logs",
    ),
}
"""The change of the service, and parts of the reason and of the next step that the deploy must give."""


@pytest.mark.parametrize("name", BREAKS)
def test_a_broken_deploy_is_rolled_back_and_explained(simulate, tmp_path, monkeypatch, name):
    async def outgrow(process):
        await trio.sleep(2)
        (engine_id,) = (key for key, each in engine.processes.items() if each is process)
        engine.containers[engine_id] = replace(engine.containers[engine_id], oom_killed=True)
        return 137

    def write(web, **others):
        configs = {each: {"content": each} for each in web["configs"]}
        stack.write({"web": web, **others}, configs=configs)

    monkeypatch.setattr(sockets, "inspect_sockets", inspect_sockets)
    programs = {**PROGRAMS, "listen": listen, "outgrow": outgrow}
    cluster = simulate(nodes=1, programs=programs, options=["--deploy-watch", "10"])
    stack, engine = Stack(cluster, tmp_path, "shop"), cluster.node(1).engine
    write(WEB)
    stack.deploy()
    change, reason, step = BREAKS[name]
    if name == "image":
        ensure_image = engine.ensure_image

        async def refuse_typo(image, **options):
            if image == change["image"]:
                raise ImageNotFound(f"there is no image {image}")
            return await ensure_image(image, **options)

        engine.ensure_image = refuse_typo
    migration = {"migrate": service("echo relation exists; exit 1")} if name == "migration" else {}
    write({**WEB, **change}, **migration)

    began_s = time.monotonic()
    said = " ".join(stack.deploy(code=1).split())
    assert time.monotonic() - began_s < LONGEST_S, said
    assert reason in said
    assert step in said.partition("Next: ")[2], said
    if name == "migration":
        # The return to the previous version has deleted the app, so its name no longer leads to the logs.
        container = said.partition("hivemind container logs ")[2].split()[0]
        assert reason in stack.get(f"/containers/{container}/logs")["logs"]

    def serves_as_before():
        app = stack.get("/apps/web")
        return (app["status"], app["image"], app["env"]) == ("running", WEB["image"], WEB["environment"])

    wait_until(serves_as_before, LONGEST_S, poll_s=1)
    status = stack.run("status")
    assert "of shop/web failed: " in status
    list_commands(status)
