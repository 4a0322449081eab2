"""Tests that while a deploy proceeds normally, no status view advises a repair."""

import json
import re
import time

import pytest
import trio

from tests.sim.cluster.test_field_settings import back_up, set_fields
from tests.sim.cluster.test_stack_settings import cluster as cluster
from tests.sim.cluster.test_stack_settings import git as git
from tests.sim.cluster.test_stack_settings import shop as shop

pytestmark = pytest.mark.slow
SLOW_S = 40
REPAIR = re.compile(
    r"ends it|Next:|correct the|deploy again|set the route|check the image"
    r"|`hivemind (stop|app update|set|stack cancel|deployment rollback|registry login)"
)


async def start_slowly(process):
    await trio.sleep(SLOW_S)
    return await process.serve()


async def migrate_slowly(process):
    await trio.sleep(SLOW_S)
    return 0


def watch_deploy(shop):
    """Return the output of all status views until the newest deploy has succeeded, and assert that none advises."""
    outputs = []
    while (stack := shop.request("GET", f"/stacks/{shop.name}"))["last_deploy"]["status"] != "succeeded":
        assert stack["last_deploy"]["status"] in ("queued", "applying", "finishing")
        # The stack's page in the dashboard shows these responses.
        deploy = shop.request("GET", f"/stacks/{shop.name}/deploys/{stack['last_deploy']['number']}")
        outputs += map(json.dumps, (stack, deploy, shop.request("GET", "/operations?status=waiting")))
        views = (["status"], ["stack", "info", shop.name], ["ps"], ["app", "info", "web"], ["app", "info", "migrate"])
        outputs += (shop.admin(*words, "-n", shop.name) for words in views)
        time.sleep(7)
    assert not [line for text in outputs for line in text.splitlines() if REPAIR.search(line)]
    return "\n".join(outputs)


@pytest.mark.parametrize(
    ("flags", "message"),
    [
        (["--domain", "quiet.example.com=80"], "awaited until about"),
        (["--health-http", "/up", "-v", "uploads:/uploads"], "has not passed yet"),
    ],
    ids=["domain", "health check"],
)
def test_progress_explains_a_slow_start(cluster, shop, monkeypatch, flags, message):
    monkeypatch.setitem(cluster.programs, "serve", start_slowly)
    set_fields(shop, "web", *flags)
    shop.write()
    shop.run("stack", "deploy", shop.name, "-f", shop.file, "--detach", "--atomic")
    assert message in watch_deploy(shop)


def test_progress_shows_a_backup_and_a_deploy_waiting_for_a_migration(cluster, shop, monkeypatch):
    set_fields(shop, "web", "-v", "uploads:/uploads")
    shop.deploy(1)
    back_up(shop)
    monkeypatch.setitem(cluster.programs, "migrate", migrate_slowly)
    for version in (2, 3):
        shop.write(version)
        shop.run("stack", "deploy", shop.name, "-f", shop.file, "--detach", "--atomic")
        time.sleep(5)
    shop.run("backup", "run", shop.name, "--detach")
    output = watch_deploy(shop)
    for waiter in ("the backup", "deploy 3"):
        assert f"{waiter} is waiting for the migration migrate" in output
