"""Tests Helm-style commands against an in-process API, with charts that need no repository."""

import json
from pathlib import Path

import pytest

from tests.hivemind.cli.test_namespaces import Hivemind, bridge, hivemind, world

__all__ = ["bridge", "hivemind", "world"]


async def test_helm_flags_used_in_scripts_are_accepted(hivemind: Hivemind) -> None:
    async def run(line: str) -> str:
        done = await hivemind("helm", *line.split())
        assert done.exit_code == 0, done.output
        return done.stdout

    await run("repo add local https://charts.test --force-update --username ann --password x --timeout 2m")
    assert (await run("repo list -q")).split() == ["local"]
    assert "local/web-chart" in await run("search repo web -l --version ^9")
    await run(
        "upgrade --install web local/nginx --namespace shop --create-namespace --atomic=false --history-max 5"
        " --debug=true --set-string a=1 --set-json b=[1] --set c[0]=x --timeout 10m0s --description first --detach"
    )
    assert json.loads(await run("get values web -n shop -o json")) == {"a": "1", "b": [1], "c": ["x"]}
    await run("upgrade web local/nginx -n shop --dry-run=server --wait=watcher --set a=2")
    await run("upgrade web local/nginx -n shop --dry-run=none --wait=hookOnly -d")
    (*_, last) = json.loads(await run("history web -n shop -o json"))
    assert (last["revision"], last["status"], last["description"]) == (2, "deployed", "upgrade")
    assert await run("list -q -A -f ^we") == "web\n"
    assert await run("list --short --namespace shop --filter ^x --all") == ""
    assert "password: <hidden> sha256" in await run("get manifest web -n shop")
    await run("uninstall web -n shop --wait --cascade foreground")
    await run("delete web -n shop --ignore-not-found")
    await run("repo rm local")


@pytest.mark.parametrize(
    ("line", "message"),
    [
        ("install a b/c --post-renderer ./x", "pipe `hivemind helm template` through it to `hivemind apply -f -`"),
        ("install a b/c --kube-context=prod", "choose the cluster with --server or `hivemind context use`"),
        ("uninstall a --keep-history", "save its values with `hivemind helm get values`"),
        ("install a", "expected CHART alone with --generate-name, else NAME and CHART"),
        ("install a ./none", "there is no file or folder ./none"),
        ("install a b/c --set x", "--set: expected KEY=VALUE, got 'x'"),
        ("install a b/c --set-file x=/none", "--set-file: /none: No such file or directory"),
        ("install a b/c -f /none", "--values: /none: No such file or directory"),
        ("install a b/c --timeout soon", "expected seconds or a time such as 5m30s"),
        ("registry login ghcr.io", "Use `hivemind registry login`"),
        ("create x", "Use Helm itself"),
        ("search hub x", "https://artifacthub.io"),
        ("get values a --all", "`hivemind helm show values CHART` prints the chart's defaults"),
        ("ls -f (", "expected a regular expression"),
    ],
)
async def test_unsupported_commands_suggest_the_next_step(hivemind: Hivemind, line: str, message: str) -> None:
    done = await hivemind("helm", *line.split())
    assert (done.exit_code, message in done.stderr) == (2, True), done.stderr


async def test_local_chart_folders_are_supported(
    hivemind: Hivemind, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    chart = tmp_path / "web"
    (chart / "templates").mkdir(parents=True)
    (chart / "Chart.yaml").write_text("{apiVersion: v2, name: web, version: 1.2.3}")
    (chart / "values.yaml").write_text("port: 80\n")
    (chart / "templates" / "a.yaml").write_text("kind: A")
    for line, output in (
        ("package web", "web-1.2.3.tgz"),
        ("show values web-1.2.3.tgz", "port: 80"),
        ("show chart ./web", "{apiVersion: v2, name: web, version: 1.2.3}"),
        ("pull ./web -d copy --untar", "copy/web"),
        ("dep list web", "NAME  VERSION  REPOSITORY  STATUS"),
    ):
        done = await hivemind("helm", *line.split())
        assert (done.exit_code, done.stdout.strip()) == (0, output), done.output
    assert (tmp_path / "copy" / "web" / "values.yaml").read_text() == "port: 80\n"
    assert "copy/web already exists" in (await hivemind("helm", "pull", "./web", "-d", "copy", "--untar")).stderr
