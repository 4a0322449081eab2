"""Tests that a PHP site's backups report the files that they lack, and its deploys the changes that a mount hides."""

from __future__ import annotations

import io
import json
import re
import shlex
import tarfile
import time
from contextlib import asynccontextmanager

import pytest
import trio

from api.deploy_engine.check import writable_layer_data
from consensus.queries.backups.stack_backups import FIRST_DELAY_S
from runtime.container_access import EngineTrouble, FileMissing
from runtime.container_gateway.client import ContainerGateway
from tests.sim.cluster import test_build_method
from tests.support.simulated.engine import SimulatedEngine

pytestmark = pytest.mark.slow
stack = test_build_method.stack
SITE = {"index.php": ""}


def list_commands(text):
    return [shlex.split(each) for each in re.findall("`hivemind (.*?)`", text)]


def test_a_backup_fails_until_the_files_outside_volumes_are_kept_or_discarded(stack, tmp_path, monkeypatch):
    scan = {"duration_s": 20, "changes": {}}

    async def list_changes(engine, engine_id):
        await trio.sleep(scan["duration_s"])
        return scan["changes"]

    def observe():
        (status,) = json.loads(stack.cluster.cli(1, "backup", "status", "shop", "-o", "json").stdout)["stacks"]
        assert (status["last_good_point"], status["unprotected"]) == (status["last"]["point"], [])
        gaps = [each["name"] for each in status["uncovered"] if not each["name"].startswith("image ")]
        return status["status"], gaps, "stack-backup-failed" in stack.run("alert", "ls", "-o", "json")

    monkeypatch.setattr(SimulatedEngine, "list_changes", list_changes)
    stack.deploy(SITE)
    stack.run("set", "web", "-n", "shop", "-v", "uploads:/app/uploads")
    monkeypatch.setattr(writable_layer_data, "_has_writable_layer", lambda state, task: True)
    scan["changes"] = {"/app": False, "/app/pastes": True, "/app/pastes/a.php": True}
    (tmp_path / "target").mkdir()
    (tmp_path / "passphrase").write_text("correct horse")
    stack.run("backup", "init", tmp_path / "target", "--passphrase-file", tmp_path / "passphrase")
    time.sleep(FIRST_DELAY_S + 120)  # simulated
    assert observe() == ("failed", ["/app/pastes"], True)
    assert "no backup of /app/pastes (outside a volume)" in stack.run("backup", "status")

    scan["duration_s"] = 1
    keep, _ = list_commands(stack.run("backup", "run", "shop", fails=True))
    stack.run(*keep)
    stack.run("backup", "run", "shop")
    assert observe() == ("succeeded", [], False)

    scan["changes"] |= {"/app/thumbnails": True, "/app/thumbnails/a.txt": True}
    stack.run(*list_commands(stack.run("backup", "run", "shop", fails=True))[-1])
    stack.run("backup", "run", "shop")
    assert observe() == ("succeeded", [], False)

    stack.run("env", "set", "A=1", "-n", "shop")
    scan["duration_s"] = 100
    unchecked = stack.run("backup", "run", "shop", fails=True)
    assert observe() == ("failed", ["the files of web"], True)
    stack.run(*list_commands(unchecked)[-1])
    stack.run("backup", "run", "shop")


def test_a_push_is_refused_while_a_volume_hides_its_changed_access_rule(stack, monkeypatch):
    in_volume = {"/app/data/.htaccess": "# the site's own"}

    @asynccontextmanager
    async def read_files(gateway, task, path):
        if not in_volume:
            raise EngineTrouble("the engine is down")
        if path not in in_volume:
            raise FileMissing(path)
        archive, member = io.BytesIO(), tarfile.TarInfo(".htaccess")
        member.size = len(in_volume[path])
        with tarfile.open(fileobj=archive, mode="w") as opened:
            opened.addfile(member, io.BytesIO(in_volume[path].encode()))
        send, receive = trio.open_memory_channel(1)
        with send:
            send.send_nowait(archive.getvalue())
        with receive:
            yield receive

    monkeypatch.setattr(ContainerGateway, "read_files", read_files)
    files = SITE | {"data/.htaccess": "# none", "data/a.php": "1", "data/b.php": "1"}
    stack.deploy(files)
    stack.run("set", "web", "-n", "shop", "-v", "data:/app/data")
    files |= {".htaccess": "Require all granted"}
    assert "hides the changes" not in stack.push(files)
    files |= {"data/b.php": "2"}
    assert "hides the changes of data/b.php;" in stack.push(files)

    rules = dict.fromkeys(["data/.htaccess", "data/new/.htaccess"], "Require all denied\n")
    refusal = stack.push(files | rules, fails=True)
    assert "`hivemind cp ./data/.htaccess web:/app/data/.htaccess -n shop`" in refusal
    assert "`hivemind exec web -n shop -- mkdir -p /app/data/new`" in refusal
    in_volume.clear()
    assert "could not be compared with them: the engine is down" in stack.push(files | rules, fails=True)
    in_volume |= {f"/app/{path}": text for path, text in rules.items()}
    assert "hides the changes" not in stack.push(files | rules)
    assert "hides the changes of data/new/.htaccess;" in stack.push(files | {"data/.htaccess": rules["data/.htaccess"]})
