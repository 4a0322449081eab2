"""Tests that the CLI fails over to another real daemon when the daemon of its login is killed."""

import json
import subprocess
import sys

import pytest

from tests.support.cluster import Cluster, clean_environment
from tests.support.leaders import leader, wait_all_voting

pytestmark = pytest.mark.soak


def test_reads_writes_and_exec_continue_at_another_node(tmp_path):
    def run(*words):
        command = [sys.executable, "-m", "hivemind", *words]
        done = subprocess.run(
            command, env={**clean_environment(), "HOME": str(tmp_path)}, capture_output=True, text=True
        )
        assert done.returncode == 0, done.stdout + done.stderr
        return done

    with Cluster(data_dir=tmp_path / "cluster") as cluster:
        wait_all_voting(cluster)
        run("login", "--server", cluster.node(1).url, "--password", cluster.admin_password)
        assert run("whoami").stderr == ""
        cluster.node(1).kill9()
        leader(cluster, [2, 3])
        assert "is not responding; using https://" in run("run", "--name", "web", "hivemind/whoami").stderr
        (container,) = json.loads(run("ps", "-o", "json").stdout)
        assert run("exec", container["id"], "echo", "hi").stdout == "hi\n"
