"""Tests kubectl-style output formats and commands on several resource types, against an in-process API."""

import shlex
from typing import Any

import pytest

from hivemind.cli.compat.kubectl import split_command_by_kind
from hivemind.terminal.json_path import evaluate_custom_columns, render_jsonpath
from hivemind.terminal.notes_and_exit_codes import ExitCode
from tests.hivemind.cli.test_namespaces import Hivemind, bridge, hivemind, world

__all__ = ["bridge", "hivemind", "world"]

_POD = {
    "id": "web.1.0",
    "name": "web-1",
    "status": "running",
    "image": "nginx:2",
    "ip_address": None,
    "ports": [{"container_port": 80}],
    "labels": {"app.kubernetes.io/name": "web"},
}
_PODS = {"items": [_POD, {**_POD, "name": "web-2", "status": "failed"}]}


@pytest.mark.parametrize(
    ("template", "data", "expected"),
    [
        ("{.items[0].metadata.name}", _PODS, "web-1"),
        ("{.items[-1].name}", _PODS, "web-2"),
        ("{.items[*].metadata.name}", _PODS, "web-1 web-2"),
        ("{.items[*].metadata.name}", {"items": []}, ""),
        (
            '{range .items[*]}{.metadata.name}{"\\t"}{.status.phase}{"\\n"}{end}!',
            _PODS,
            "web-1\tRunning\nweb-2\tFailed\n!",
        ),
        ('{.items[?(@.status.phase=="Failed")].metadata.name}', _PODS, "web-2"),
        ('{.items[?(@.name=="x")].metadata.name}', _PODS, ""),
        ("{.spec.containers[0].ports[0].containerPort}", _POD, "80"),
        ("{.spec.containers[*].image}", _POD, "nginx:2"),
        ('{.status.conditions[?(@.type=="Ready")].status}', _POD, "True"),
        ("name: {$.metadata['name']}", _POD, "name: web-1"),
        (r"{.metadata.labels.app\.kubernetes\.io/name}", _POD, "web"),
        ("{.labels}", _POD, '{"app.kubernetes.io/name": "web"}'),
        ("{.status.podIP}", _POD, ""),
        (".image", _POD, "nginx:2"),
    ],
)
def test_jsonpath_templates_are_rendered(template: str, data: Any, expected: str) -> None:
    assert render_jsonpath(template, data) == expected


@pytest.mark.parametrize(
    ("template", "message"),
    [
        ("{.items[0].metadata.nmae}", "no '.nmae'"),
        ("{.items[2].name}", r"no '\[2\]'"),
        ("{.data.password}", "no '.data'"),
        ("{.name", "pairs of braces"),
        ("{range .items[*]}{.name}", "{end}"),
        ("{..name}", "expected a path"),
        ("{.items[0:2]}", "expected a path"),
    ],
)
def test_invalid_jsonpath_templates_are_rejected(template: str, message: str) -> None:
    with pytest.raises(ValueError, match=message):
        render_jsonpath(template, _PODS)


def test_custom_columns_are_evaluated() -> None:
    columns = "NAME:.metadata.name,IMAGES:.spec.containers[*].image"
    assert evaluate_custom_columns(columns, [_POD]) == [{"NAME": "web-1", "IMAGES": "nginx:2"}]
    with pytest.raises(ValueError, match="HEADER:PATH"):
        evaluate_custom_columns("NAME", [_POD])


@pytest.mark.parametrize(
    ("typed", "commands"),
    [
        ("get pods,svc -n shop", ["get pods -n shop", "get svc -n shop"]),
        ("get deploy,svc web", ["get deploy web", "get svc web"]),
        (
            "delete deploy/web svc/web --grace-period 0",
            ["delete deploy web --grace-period=0", "delete svc web --grace-period=0"],
        ),
        ("get pod/a pod/b", ["get pod a b"]),
        ("delete deployments.apps/a deploy/b", ["delete deployments a", "delete deploy b"]),
        ("get -n shop -o yaml svc web", ["get svc web -n shop -o yaml"]),
        ("get app shop/web", ["get app shop/web"]),
        ("describe nodes", ["get nodes"]),
        ("get deploy/web -w", ["get deploy --filter=name=web -w"]),
        ("delete -f a.yaml", ["delete -f a.yaml"]),
        ("delete -f a.yaml b.yaml", ["delete b.yaml -f a.yaml"]),
        ("delete -n shop web", ["rm web -n shop"]),
        ("delete job a b", ["delete job a", "delete job b"]),
        ("delete colour web", ["delete colour web"]),
        ("delete deploy", ["delete deploy"]),
        ("delete deploy,svc -l a=b", ["delete deploy -l a=b", "delete svc -l a=b"]),
        ("delete all --all", ["delete all --all"]),
        ("get", ["get"]),
    ],
)
def test_a_command_is_split_by_kind(typed: str, commands: list[str]) -> None:
    kinds = ("deploy", "deployments", "job", "pod", "svc")
    assert split_command_by_kind(typed.split(), kinds.__contains__) == [command.split() for command in commands]


async def test_several_kinds_work_in_one_command(world: Any, hivemind: Hivemind) -> None:
    await world.deploy("web")
    for typed, expected in (
        ("get deploy,svc --no-headers", ["web  ", "", "web  "]),
        ("get deploy/web svc/web -o jsonpath={.metadata.name}", ["web", "", "web"]),
        ("get deploy web -o name", ["web"]),
        ("get node node-1 --no-headers", ["node-1"]),
        ("get deploy web web -o name", ["web", "web"]),
        ("get deploy,nodes -o yaml", ["- name: web", "---", "- id: node-1"]),
        ("get all -q", ["web.1.", "web.2.", "", "web", "", "web", ""]),
        ("get -o custom-columns=A:.metadata.name --no-headers deploy", ["web"]),
    ):
        result = await hivemind(*typed.split())
        lines = [line for line in result.stdout.splitlines() if not line.startswith("  ")]
        assert result.exit_code == 0, result.output
        starts = [line for line in lines if not typed.endswith("yaml") or line[0] == "-"]
        assert [line[: len(start)] for line, start in zip(starts, expected, strict=True)] == expected, result.output
    for typed in (
        "get deploy,colours",
        "get deploy -o jsonpath={.colour}",
        "get deploy -o colours",
        "get deploy -o jsonpath-file=x",
    ):
        assert (await hivemind(*typed.split())).exit_code == ExitCode.USAGE, typed


async def test_dependent_resources_are_deleted_with_their_app(world: Any, hivemind: Hivemind) -> None:
    for kinds in ("deploy,svc", "svc,deploy"):
        await world.deploy("web")
        result = await hivemind("delete", kinds, "web")
        assert (result.exit_code, len(world.fsm.state.apps)) == (0, 0), result.output


async def test_deletions_continue_after_an_error(world: Any, hivemind: Hivemind) -> None:
    assert (await hivemind("job", "create", "--name", "b", "--image", "x", "--suspended")).exit_code == 0
    result = await hivemind("delete", "job", "a", "b")
    assert (result.exit_code, len(world.fsm.state.jobs)) == (ExitCode.NOT_FOUND, 0), result.output


async def test_chart_notes_are_shown(world: Any, hivemind: Hivemind) -> None:
    """Commands that `helm create` writes into the notes of new charts."""
    labels = {"app.kubernetes.io/name": "blog", "app.kubernetes.io/instance": "one"}
    flags = [part for label in labels.items() for part in ("-l", "=".join(label))]
    assert (await hivemind("run", "-d", "-n", "shop", "--name", "web", "-p", "80", *flags, "nginx")).exit_code == 0
    selector = ",".join(map("=".join, labels.items()))
    for typed, expected in (
        (f'kubectl get pods --namespace shop -l "{selector}" -o jsonpath="{{.items[0].metadata.name}}"', "web-1"),
        ('kubectl get pod --namespace shop web-1 -o jsonpath="{.spec.containers[0].ports[0].containerPort}"', "80"),
        ('kubectl get nodes --namespace shop -o jsonpath="{.items[0].status.addresses[0].address}"', "10.0.0.1"),
    ):
        result = await hivemind(*shlex.split(typed))
        assert (result.exit_code, result.stdout.strip()) == (0, expected), result.output
