"""Tests that two projects on one Docker host share a folder, and that the commands in `stack info` reach the live
files.
"""

import os
import re
import shlex
import subprocess
import sys
from pathlib import Path

import pytest
import yaml

from tests.sim.cluster.test_backup_policy import Owner
from tests.support.cluster import Cluster
from tests.support.images import BUSYBOX_IMAGE

pytestmark = pytest.mark.docker
_COUNT = (
    'trap "echo last >> /shared/numbers; exit" TERM; echo first >> /shared/numbers;'
    " while echo . >> /shared/numbers; do sleep 0.1; done"
)


def test_two_stacks_share_a_folder_and_the_suggested_commands_reach_its_files(
    docker_host: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    folder = tmp_path / "projects/shared"
    for name, script, more in (("one", _COUNT, ["./app.db:/app.db"]), ("two", "exec sleep 9999", [])):
        web = {"image": BUSYBOX_IMAGE, "command": ["sh", "-c", script], "stop_grace_period": "2s"}
        (folder.parent / name).mkdir(parents=True)
        (folder.parent / name / "compose.yaml").write_text(
            yaml.safe_dump({"services": {"web": web | {"volumes": ["../shared:/shared", *more]}}})
        )
    (folder.parent / "one/app.db").write_text("old")
    folder.mkdir()
    monkeypatch.chdir(tmp_path)
    with Cluster(nodes=1, data_dir=tmp_path / "cluster", runtime="docker", docker_host=docker_host) as cluster:
        owner = Owner(cluster, tmp_path)

        def deploy(stack: str, *, fails: bool = False) -> str:
            return str(owner.run("stack", "deploy", "-f", folder.parent / stack / "compose.yaml", stack, fails=fails))

        def shell(stack: str, script: str) -> str:
            return str(owner.run("exec", "-n", stack, "web", "--", "sh", "-ec", script))

        deploy("one")
        (tmp_path / "FILE").write_text("edited")
        mounts = owner.read("stack", "info", "one")["mounts"]
        for key in ("edit_command", "read_command"):
            for mount in mounts:
                line = f"{sys.executable} -m {mount[key]}"
                subprocess.run(["sh", "-c", line], env=os.environ | cluster.login_variables(1), check=True, timeout=60)
        assert shell("one", "cat /shared/FILE /app.db") == "editededited"
        assert [(tmp_path / each).read_text() for each in ("shared-live/FILE", "app.db-live")] == ["edited"] * 2

        (command,) = re.findall(r"`hivemind (volume share [^`]+)`", deploy("two", fails=True))
        owner.run(*shlex.split(command))
        deploy("two")
        shell("two", "echo two > /shared/from-two")
        assert (shell("one", "cat /shared/from-two"), (folder / "from-two").read_text()) == ("two\n", "two\n")
        assert shell("two", "grep -v '[.]' /shared/numbers").split() == ["first", "last", "first"]

        (file,) = (each["volume"] for each in mounts if each["source"] == "./app.db")
        owner.run("volume", "share", file, "-n", "one")
        deploy("one")
        shell("one", "echo -n ' twice' >> /app.db")
        assert (folder.parent / "one/app.db").read_text() == "edited twice"
