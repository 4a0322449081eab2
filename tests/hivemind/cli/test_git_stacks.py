"""Tests the CLI commands for git stacks, against the real API."""

import json
from typing import Any

import msgspec
import pytest

from hivemind.terminal.notes_and_exit_codes import ExitCode
from tests.api.conftest import Client, World
from tests.api.git_stacks import SERVICES, URL, execute, get_pipeline, push
from tests.hivemind.cli import test_namespaces

bridge, hivemind = test_namespaces.bridge, test_namespaces.hivemind
DEPLOY = ("stack", "deploy", "shop", "-d")


@pytest.fixture
async def world() -> World:
    made = World()
    await made.found()
    return made


@pytest.mark.slow
async def test_flags_override_the_settings(world: Any, hivemind: Any) -> None:
    admin = Client(world, await world.login())
    await admin.send("POST", "/security/secrets/create", {"name": "shop/token", "value": "t"})
    first = ("--repository", URL, "--repository-secret", "token", "--path", "deploy", "-f", "prod.yaml")
    made = await hivemind(*DEPLOY, *first, "--variable", "A=1", "--variable", "B=", "--commit-status", "gitea")
    assert (made.exit_code, "pipeline webhook shop -n shop" in made.stderr) == (0, True), made.stderr
    second = ("--branch", "live", "--secret-variable", "A=token", "--webhook", "-o", "json")
    changed = await hivemind(*DEPLOY, *second, HIVEMIND_SERVER="https://hive.test")
    assert (changed.stderr, get_pipeline(world).hook in json.loads(changed.stdout)["webhook"]["url"]) == ("", True)
    assert (await hivemind("pipeline", "update", "shop/shop", "--schedule", "@daily")).exit_code == 0
    spec = get_pipeline(world).spec
    assert (spec.branch, spec.repository_secret, spec.status_config.type) == ("live", "token", "gitea")
    stack = spec.stack_config
    assert (stack.path, stack.files) == ("deploy", ["prod.yaml"])
    assert (stack.variables, stack.secret_variables) == ({"B": ""}, {"A": "token"})

    moved = await hivemind(*DEPLOY, "--repository", "https://other.test/team/shop")
    assert (moved.exit_code, "is for git.test" in moved.stderr) == (ExitCode.USAGE, True)
    await hivemind(*DEPLOY, "--variable", "A-", "--path", "", "-f", "", "--commit-status", "none")
    spec = get_pipeline(world).spec
    assert (spec.status_config, spec.trigger_config.schedule) == (None, "@daily")
    assert (spec.stack_config.path, spec.stack_config.files, spec.stack_config.secret_variables) == ("", [], {})


async def test_incompatible_flags_are_rejected(world: Any, hivemind: Any) -> None:
    for flags, word in (
        (("--branch", "live"), "--repository is required"),
        (("--repository", URL, "--env-file", ".env"), "--variables-secret"),
        (("--repository", URL, "--no-prune"), "--no-prune"),
        (("--repository", URL, "--variable", "A"), "KEY=VALUE"),
        (("--repository", URL, "--path", "../x"), "stack_config.path"),
    ):
        refused = await hivemind(*DEPLOY, *flags)
        assert (refused.exit_code, word in refused.stderr) == (ExitCode.USAGE, True), refused.stderr
    assert not world.fsm.state.pipelines


async def test_lists_show_the_commit_and_the_drift(world: Any, hivemind: Any) -> None:
    await hivemind(*DEPLOY, "--repository", URL)
    await execute(world, "a", services=SERVICES)
    await push(world, "b")
    assert "bbbbbbbbbb  in sync" in (await hivemind("stack", "ls")).stdout
    assert (await hivemind("stack", "rollback", "shop", "-d")).exit_code == 0
    await execute(world)
    await hivemind("scale", "shop/web", "2", "-d")
    lines = [line.split() for line in (await hivemind("stack", "info", "shop")).stdout.splitlines()]
    assert ["sync", "drifted,", "rolled", "back"] in lines
    assert ["changed", "app", "web", "replicas"] in lines
    rows = json.loads((await hivemind("stack", "history", "shop", "-o", "json")).stdout)
    assert [(row["commit_hash"][0], row["current"]) for row in rows] == [("a", True), ("b", False), ("a", False)]
    assert "--manual lists them" in (await hivemind("stack", "history", "shop")).stderr
    assert (await hivemind("stack", "detach", "shop")).exit_code == 0
    assert (await hivemind("stack", "ls")).stdout.split()[:5] == ["NAME", "STATUS", "RUNNING", "APPS", "UPDATED"]
    assert (await hivemind("stack", "history", "shop")).stdout.split()[:2] == ["DEPLOY", "STATUS"]


@pytest.mark.slow
async def test_a_repeated_deploy_reports_that_it_replaced_the_earlier_webhook(hivemind: Any) -> None:
    command = (*DEPLOY, "--repository", URL, "--webhook")
    first, second = [await hivemind(*command, HIVEMIND_SERVER="https://hive.test") for _ in range(2)]
    assert (first.exit_code, first.stderr, second.exit_code) == (0, "", 0)
    assert "the earlier webhook no longer works" in second.stderr


async def test_a_webhook_created_on_a_node_warns_that_its_address_is_local(hivemind: Any) -> None:
    for command in ((*DEPLOY, "--repository", URL, "--webhook"), ("pipeline", "webhook", "shop/shop")):
        made = await hivemind(*command)
        assert "http://127.0.0.1:4483/api/cicd/webhooks/" in made.stdout
        assert "replace http://127.0.0.1:4483 with" in made.stderr


@pytest.mark.parametrize("command", ["rollback", "stack rollback"])
async def test_a_node_without_keep_secrets_refuses_the_rollback(hivemind: Any, monkeypatch: Any, command: str) -> None:
    class OlderBody(msgspec.Struct, forbid_unknown_fields=True):
        deploy: int | None = None
        dry_run: bool = False
        timeout: float | None = None

    monkeypatch.setattr("api.routes.stack_undo.StackChangeUndoBody", OlderBody)
    monkeypatch.setattr("api.routes.stacks.StackRevertBody", OlderBody)
    monkeypatch.setattr("hivemind.cli.commands.stacks.deploys._fetch_stack", lambda *_: {})
    done = await hivemind(*command.split(), "shop", "--keep-secrets", *["--stack"] * (command == "rollback"))
    assert (bool(done.exit_code), "needs version 0.9.0 on all nodes" in done.stderr) == (True, True), done.stderr
