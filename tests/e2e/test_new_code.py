"""Tests that jobs and one-off containers run the newly built release, on real engines."""

from pathlib import Path

import pytest

from tests.e2e.lab_cluster import LabCluster
from tests.support.cli import command_line

pytestmark = pytest.mark.lab

COMPOSE = """
name: billing
services:
  web: {build: ., command: [sleep, "9999"], stop_grace_period: 0s}
  invoices: {build: ., command: [cat, /release], x-hivemind: {schedule: "@yearly"}}
"""


def test_jobs_and_one_off_containers_use_the_built_release(cluster: LabCluster, tmp_path: Path) -> None:
    (tmp_path / "compose.yaml").write_text(COMPOSE)
    (tmp_path / "Dockerfile").write_text("FROM busybox:local\nCOPY release /\n")
    file, own = ("-f", str(tmp_path / "compose.yaml")), ("-n", "billing")

    def run(*words: str) -> str:
        done = command_line(cluster, 1)(*words)
        assert done.exit_code == 0, done.output
        return done.output

    def read_release(job: str) -> str:
        run("job", "run", job, *own, "--wait")
        return run("job", "logs", job, *own).split()[-1]

    (tmp_path / "release").write_text("one\n")
    run("stack", "deploy", *file)
    run(
        "job",
        "create",
        *own,
        "--name",
        "apart",
        "--image",
        "billing-web",
        "--schedule",
        "@yearly",
        "--",
        "cat",
        "/release",
    )
    (tmp_path / "release").write_text("two\n")
    assert "job apart: still uses the replaced image" in run("stack", "diff", *file)
    assert run("compose", *file, "run", "--rm", "web", "cat", "/release").split()[-1] == "two"
    assert run("stack", "run", *own, "web", "cat", "/release").split()[-1] == "one"
    (warning,) = (line for line in run("stack", "deploy", *file).splitlines() if "job apart" in line)
    run(*warning.split("`")[1].split()[1:])
    assert (read_release("invoices"), read_release("apart")) == ("two", "two")
    assert "job apart" in run("stack", "rollback", "billing")
    assert read_release("invoices") == "one"
    run("job", "rm", "apart", *own)
    run("stack", "rm", "billing")
    cluster.wait_no_containers("billing/web")
