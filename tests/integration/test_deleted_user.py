"""Tests that a deleted user's commands end and the leader raises an alert about stopped work.

Uses a real daemon and engine.
"""

import subprocess
from pathlib import Path

import pytest

from tests.support.cluster import Cluster, clean_environment
from tests.support.images import BUSYBOX_IMAGE
from tests.support.waiting import wait_until

pytestmark = pytest.mark.docker


def test_nothing_runs_on_behalf_of_a_deleted_user(docker_host: str, tmp_path: Path) -> None:
    with Cluster(nodes=1, data_dir=tmp_path, runtime="docker", docker_host=docker_host) as cluster:

        def run(*arguments: str) -> str:
            done = cluster.cli(1, *arguments)
            assert done.returncode == 0, done.stderr
            return done.stdout + done.stderr

        def list_processes() -> str:
            return run("exec", "web", "--", "ps")

        run("run", "--name", "web", "--stop-signal", "SIGKILL", BUSYBOX_IMAGE, "sleep", "3600")
        run("user", "create", "ann", "--role", "admin", "--password", "a long password")
        run("alert-receiver", "create", "-f", str(_write_receiver(tmp_path)))
        run("owner", "set", "alert-receiver", "chat", "--to", "ann")
        ann = {"HIVEMIND_USERNAME": "ann", "HIVEMIND_PASSWORD": "a long password"}
        command = [*cluster.program, "exec", "web", "--", "sh", "-c", "sleep 4242 & sleep 4343"]
        environment = clean_environment() | cluster.login_variables(1) | ann
        with subprocess.Popen(command, env=environment, stdin=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as shell:
            try:
                wait_until(lambda: {"4242", "4343"} <= set(list_processes().split()), 60, list_processes)
                assert "alert-receiver chat has stopped" in run("user", "delete", "ann")
                assert shell.wait(60) != 0
            finally:
                shell.kill()
        wait_until(lambda: "sleep 4" not in list_processes(), 60, list_processes)
        wait_until(lambda: "its owner was deleted" in run("alert", "ls", "-o", "json"), 60, "the alert")
        run("owner", "set", "alert-receiver", "chat")
        wait_until(lambda: "owner-lost" not in run("alert", "ls", "-o", "json"), 60, "the end of the alert")


def _write_receiver(folder: Path) -> Path:
    (file := folder / "chat.yaml").write_text("{name: chat, webhook: {url: 'http://127.0.0.1:9/'}}")
    return file
