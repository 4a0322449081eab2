"""Tests that no command that shows or chooses a stack's objects silently ignores --namespace."""

import pytest

from hivemind.cli.main import cli
from tests.hivemind.cli.test_trailing_commands import list_commands
from tests.sim.cluster.test_stack_settings import Shop
from tests.sim.cluster.test_stack_settings import cluster as cluster
from tests.sim.cluster.test_stack_settings import git as git

pytestmark = pytest.mark.slow
VIEWS = ("ls", "ps", "status", "usage", "top", "history", "info", "audit", "survival", "logs")
OF_CLUSTER = {"namespace ls", "tenant ls"}
"""These list the namespaces themselves."""


@pytest.fixture(scope="module")
def stacks(cluster, tmp_path_factory):
    made = [Shop(cluster, tmp_path_factory.mktemp("project")) for _ in range(2)]
    for each in made:
        each.deploy()
        each.save_domain()
    return made


def test_every_view_omits_the_other_namespace(cluster, stacks, monkeypatch):
    shop, other = stacks
    monkeypatch.chdir(other.folder)
    monkeypatch.setenv("COMPOSE_PROJECT_NAME", other.name)
    shown = {}
    for path, command in list_commands(cli):
        names = {each.name for each in command.params}
        needs_more = any(each.required for each in command.params) or path in ("logs", "backup ls")
        if path.split()[-1] in VIEWS and "namespace" in names and not needs_more and path not in OF_CLUSTER:
            shown[path] = done = cluster.cli(1, *path.split(), "-n", shop.name)
            assert done.returncode == 0, f"{path}: {done.stderr}"
            assert other.name not in done.stdout or "--namespace is ignored" in done.stderr, path
    assert {"stack ls", "stack info", "stack history", "audit"} <= shown.keys()


def test_a_change_applies_to_the_namespace_or_warns_that_it_does_not(stacks, monkeypatch):
    shop, other = stacks
    monkeypatch.chdir(other.folder)
    monkeypatch.setenv("COMPOSE_PROJECT_NAME", other.name)
    assert f"--namespace is ignored: the stack is {other.name}" in shop.run("stack", "deploy", "-n", shop.name)
    assert "is ignored" not in shop.run("stack", "deploy", "-n", other.name)
    shop.run("stack", "stop", "-n", shop.name)
    assert (shop.app()["replicas"], other.app()["replicas"]) == (0, 1)
    shop.run("stack", "start", "-n", shop.name)
    shop.run("stack", "run", "web", "-n", shop.name, "--", "migrate", "once")
