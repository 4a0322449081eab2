"""Tests that an export that version 0.5.0 deployed without its secrets survives the upgrade and raises an alert with
the fix.
"""

import json
import re
import shlex
import sys

from tests.support.cli import command_line
from tests.support.cluster import Cluster
from tests.support.released import released_program
from tests.support.waiting import wait_until

ACCEPTING_RELEASE = "271fd75d"
REFERENCE = "$(HIVEMIND_SECRET_SERVICE_PASSWORD_ADMIN)"
TEMPLATE = """\
# slogan: Feeds
services:
  web:
    image: feeds
    pull_policy: never
    command: [sleep, "600"]
    environment:
      - PASSWORD=$SERVICE_PASSWORD_ADMIN
"""


def test_unresolved_secret_references_are_reported_and_repaired_after_the_upgrade(tmp_path):
    program = released_program(tmp_path / "release", ACCEPTING_RELEASE)
    with Cluster(data_dir=tmp_path / "cluster", nodes=1, program=program) as cluster:
        cli, node = command_line(cluster, 1), cluster.node(1)

        def run(*words):
            done = cli(*map(str, words))
            assert done.exit_code == 0, done.output
            return done.stdout

        def read_variable(stack, name="PASSWORD"):
            return cluster.cli(1, "exec", "web", "-n", stack, "--", "printenv", name).stdout.strip()

        def list_alerts():
            return [each for each in json.loads(run("alert", "ls", "-o", "json")) if "unresolved" in each["id"]]

        def follow(message, stack):
            file = tmp_path / "variables"
            file.write_text("".join(f"{name}=new-password\n" for name in re.findall(r"(\w+)=VALUE", message)))
            (command,) = re.findall(r"`hivemind ([^`]+)`", message)
            run(*shlex.split(command.replace("FILE", str(file))))
            run("stack", "deploy", stack, *export)
            assert read_variable(stack) == read_variable(stack, REFERENCE[2:-1]) == "new-password"

        with cluster.client(1, timeout_s=60) as client:
            client.post("/api/catalog/install", json={"template_files": {"feeds.yaml": TEMPLATE}}).raise_for_status()
        run("stack", "export", "feeds", "--directory", tmp_path / "export")
        export = ("--file", str(tmp_path / "export/compose.yaml"))
        run("stack", "deploy", "old", *export)
        assert read_variable("old") == REFERENCE

        node.sigterm()
        node.argv[: len(program)] = [sys.executable, "-m", "hivemind"]
        node.start()
        cluster.wait_ready([1])
        (alert,) = wait_until(list_alerts, 60, "the alert")
        assert (alert["severity"], alert["namespace"]) == ("critical", "old")
        run("app", "restart", "web", "-n", "old")
        run("app", "scale", "web", "2", "-n", "old")
        assert read_variable("old") == REFERENCE

        run("stack", "deploy", "feeds", *export)
        for verb in ("diff", "deploy"):
            refused = cli("stack", verb, "staging", *export)
            assert refused.exit_code != 0
            assert f"unresolved secret reference {REFERENCE}" in refused.output
        follow(refused.output, "staging")
        follow(alert["message"], "old")
        wait_until(lambda: not list_alerts(), 60, "the end of the alert")
