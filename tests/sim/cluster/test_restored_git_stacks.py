"""Tests that a restored git stack deploys pushes again after the user runs the suggested command."""

import json
import shlex
from unittest.mock import AsyncMock

import pytest
import yaml

from api.restores import objects
from runtime.pipelines import poller
from tests.sim.cluster.test_build_method import Stack, start_git_site
from tests.sim.cluster.test_stack_settings import BOX
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow
URL = "https://git.test/shop"
FLAGS = ("--branch", "live", "--path", "app", "-f", "compose.live.yml", "--profile", "all", "--watch-path", "app/**")


def write_files(version):
    web = BOX | {"command": ["serve", "web"], "profiles": ["all"], "environment": {"VERSION": f"{version} $MODE"}}
    return {"app/compose.live.yml": yaml.safe_dump({"services": {"web": web}})}


@pytest.fixture
def stack(tmp_path, monkeypatch):
    # Only Docker nodes poll, and the simulated repository cannot list changed files.
    monkeypatch.setattr(poller, "_list_nodes_able_to_poll", lambda state: sorted(state.nodes))
    monkeypatch.setattr(poller.PipelinePoller, "_have_trigger_paths_changed", AsyncMock(return_value=True))
    (tmp_path / "passphrase").write_text("correct horse battery\n")
    (tmp_path / "repository").mkdir()
    with start_git_site(tmp_path / "cluster") as site:
        stack = Stack(*site)
        stack.run("backup", "init", tmp_path / "repository", "--passphrase-file", tmp_path / "passphrase")
        stack.run("secret", "create", "token", tmp_path / "passphrase", "-n", "shop")
        flags = ("--repository-secret", "token", "--variable", "MODE=a", "--poll-interval", "20s", "--webhook")
        stack.deploy(write_files(1), *FLAGS, *flags)
        yield stack


def read_pipeline(stack):
    row = json.loads(stack.run("pipeline", "info", "shop", "-n", "shop", "-o", "json"))
    fields = ("repository_url", "repository_secret", "branch", "poll_interval", "trigger_config", "stack_config")
    return {name: row[name] for name in fields}


def assert_push_is_deployed(stack):
    assert stack.get()["next_steps"] == []
    stack.repository.push(write_files(2))
    wait_until(lambda: [each.env["VERSION"] for each in stack.cluster.list_running()] == ["2 a"], 120, "the push")


@pytest.mark.parametrize("removal", [("rm", "shop", "--volumes"), ("detach", "shop")], ids=lambda words: words[0])
def test_the_next_step_reconnects_the_repository_with_its_settings(stack, removal):
    before = read_pipeline(stack)
    stack.run("backup", "run")
    stack.run("stack", *removal)
    output = stack.run("backup", "restore", "shop", "--yes")
    (step,) = stack.get()["next_steps"]
    assert URL in step["command"]
    assert f"`hivemind {shlex.join(step['command'])}`" in stack.run("stack", "info", "shop")
    assert f"--repository {URL}" in " ".join(output.split())

    # Neither a settings change nor another backup and restore may lose the repository.
    stack.run("env", "set", "-n", "shop", "OTHER=1", "--service", "web")
    stack.run("backup", "run")
    stack.run("stack", "rm", "shop")
    stack.run("backup", "restore", "shop", "--yes")
    assert stack.get()["next_steps"] == [step]

    stack.run(*step["command"])
    assert read_pipeline(stack) == before
    assert_push_is_deployed(stack)
    stack.run("stack", "detach", "shop")
    assert stack.get()["next_steps"] == []


def test_a_connected_stack_stays_connected_and_a_deploy_of_files_ends_the_advice(stack, tmp_path):
    stack.run("backup", "run")
    assert "reconnect" not in stack.run("backup", "restore", "shop", "--yes")
    assert_push_is_deployed(stack)

    stack.run("stack", "detach", "shop")
    stack.run("backup", "restore", "shop", "--yes")
    stack.run("backup", "undo", "shop", "--yes")
    assert stack.get()["next_steps"] == []

    stack.run("backup", "restore", "shop", "--yes")
    assert stack.get()["next_steps"] != []
    (file := tmp_path / "compose.yaml").write_text(write_files(3)["app/compose.live.yml"])
    stack.run("stack", "deploy", "shop", "-f", file, "--profile", "all")
    assert stack.get()["next_steps"] == []


def test_an_older_recovery_point_asks_for_the_repository(stack, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(objects, "find_git_source_to_save", lambda *_: None)
        stack.run("backup", "run")
    stack.run("stack", "rm", "shop")
    stack.run("backup", "restore", "shop", "--yes")
    (step,) = stack.get()["next_steps"]
    assert step["person"] == "supply_value"
    stack.run(*(URL if word == "URL" else word for word in step["template"]), *FLAGS)
    assert_push_is_deployed(stack)
