"""Tests CLI handling of commands and files that new users typically write."""

import json
from typing import Annotated

import click
import msgspec
import pytest
from msgspec import inspect
from msgspec.structs import replace

from api.deploy_engine.model.desired_state import convert_or_note
from consensus.commands import Placement, PlaceTasks
from consensus.log.feature_levels import LEVEL
from consensus.model.app_spec import AppSpec
from consensus.model.job import JobSpec
from consensus.model.network_policy import NetworkPolicy
from consensus.model.regex_error_messages import reword_regex_error
from consensus.model.task import TaskState, TaskStatus
from consensus.queries.volumes.copy_records import list_tasks_blocking_data_replacement
from hivemind.cli.commands.apps.deploy import list_app_urls
from hivemind.cli.inputs.spec_file import read_body
from hivemind.cli.specs.app_spec import read_named_app_spec
from hivemind.config import ConfigError, load
from hivemind.machine import doctor_findings
from tests.api.test_scopes import scoped
from tests.hivemind.cli.test_namespaces import bridge, hivemind, world

__all__ = ["bridge", "hivemind", "world"]

SPACES = [
    ("labels:\n\ta: b\n", 2, "tab"),
    ("labels:\n\u00a0\u00a0a: b\n", 2, "no-break space"),
    ("labels:\n  a:\u00a0b\n", 2, "no-break space"),
    ("name: web\nimage:\u00a0x\n", 2, "no-break space"),
    ("name:\u00a0web\nimage: x\n", 1, "no-break space"),
    ("args:\n  -\u00a0a\n", 2, "no-break space"),
]


@pytest.mark.parametrize(("text", "line", "character"), SPACES)
async def test_each_parser_reports_characters_that_look_like_a_space(hivemind, tmp_path, text, line, character):
    file = tmp_path / "file.yaml"
    file.write_text(text)
    message = f"line {line}: expected .*, got a {character}"
    with pytest.raises(click.UsageError, match=message):
        read_body(file)
    with pytest.raises(ConfigError, match=message):
        load({}, {}, file)
    assert f"got a {character}" in (await hivemind("apply", "-f", str(file))).stderr


def test_a_no_break_space_in_a_value_is_text(tmp_path):
    (tmp_path / "f").write_text("a: Note:\u00a0b\nc: |\n  \u00a0d\n")
    assert read_body(tmp_path / "f") == {"a": "Note:\u00a0b", "c": "\u00a0d\n"}


def test_quoted_numbers_are_numbers_only_where_no_text_fits(tmp_path):
    given = {"replicas": "2", "read_only": "true", "user": "999", "args": ["1"], "env": {"A": "1"}, "fs_group": "x"}
    (tmp_path / "f").write_text(json.dumps({**given, "resources": {"cpu": "0.5"}}))
    numbers = {"replicas": 2, "read_only": True, "resources": {"cpu": 0.5}}
    assert read_named_app_spec(tmp_path / "f", "web") == {"name": "web", **given, **numbers}


def list_patterns(kind):
    if isinstance(kind, inspect.StrType) and kind.pattern:
        yield kind.pattern
    inner = [getattr(kind, name) for name in ("type", "item_type", "key_type", "value_type") if hasattr(kind, name)]
    for each in (*inner, *getattr(kind, "types", ()), *getattr(kind, "fields", ())):
        yield from list_patterns(each)


def test_no_workload_field_error_shows_a_regular_expression():
    patterns = {each for kind in (AppSpec, JobSpec, NetworkPolicy) for each in list_patterns(inspect.type_info(kind))}
    assert len(patterns) > 8
    for pattern in patterns:
        with pytest.raises(msgspec.ValidationError) as refused:
            msgspec.convert("? ?", Annotated[str, msgspec.Meta(pattern=pattern)])
        assert "regex" not in reword_regex_error(str(refused.value)), (
            "add words to consensus/model/regex_error_messages.py"
        )
    notes = []
    convert_or_note({"name": "My_App", "image": "x"}, AppSpec, "Deployment/My_App", notes)
    assert "a name such as my-app" in str(notes)


@pytest.mark.parametrize(
    ("words", "args"),
    [
        ("dump --schedule @daily", ["old"]),
        ("--image dump dump --schedule @daily -- new", ["new"]),
        ("--name dump --schedule @daily new", ["new"]),
    ],
)
async def test_job_update_takes_the_name(hivemind, words, args):
    await hivemind("job", "create", "--name", "dump", "--image", "x", "--suspended", "--", "old")
    done = await hivemind("job", "update", *words.split())
    assert done.exit_code == 0, done.output
    spec = json.loads((await hivemind("job", "info", "dump", "-o", "json")).stdout)["spec"]
    assert (spec["schedule"], spec["args"]) == ("@daily", args)


async def test_lists_do_not_fill_up_with_finished_containers_of_jobs(world, hivemind):
    await hivemind("volume", "create", "dumps", "--node", "node-1")
    await hivemind("job", "create", "--name", "dump", "--image", "x", "--schedule", "@daily", "-v", "dumps:/dumps")
    for _ in range(3):
        await hivemind("job", "run", "dump")
    for task_id in list(world.fsm.state.tasks):
        await world.propose(PlaceTasks([Placement(task_id, node_id="node-1")]))
        await world.report(task_id, TaskStatus(state=TaskState.COMPLETED, final=True))
    for flags, count in (((), 1), (("-a",), 3), (("-q",), 3), (("--app", "dump"), 3)):
        assert (await hivemind("ps", *flags)).stdout.count("dump.1.") == count
    assert "dump.1." not in (await hivemind("volume", "ls")).stdout


@pytest.mark.parametrize("level", [3, LEVEL])
@pytest.mark.parametrize("end", [TaskState.RUNNING, TaskState.FAILED, TaskState.COMPLETED])
async def test_only_unfinished_runs_hold_a_volume(world, hivemind, end, level):
    await hivemind("volume", "create", "dumps", "--node", "node-1")
    await hivemind("job", "create", "--name", "dump", "--image", "x", "--schedule", "@daily", "-v", "dumps:/dumps")
    await hivemind("job", "run", "dump")
    (task_id,) = world.fsm.state.tasks
    await world.propose(PlaceTasks([Placement(task_id, node_id="node-1")]))
    await world.report(task_id, TaskStatus(state=end, final=end.terminal))
    state = world.fsm.state
    state = replace(state, cluster=replace(state.cluster, feature_level=level))
    is_free = end is TaskState.COMPLETED and level == LEVEL
    assert bool(list_tasks_blocking_data_replacement(state, state.volumes["dumps"], "node-9")) is not is_free
    if end is TaskState.FAILED:
        await world.add_node("node-9")
        refusal = " ".join((await hivemind("volume", "move", "dumps", "node-9")).stderr.split())
        assert "about to start" in refusal
        assert "`hivemind job delete dump dump-" in refusal


async def test_domain_add_keeps_the_other_domains(hivemind):
    done = await hivemind("run", "-d", "-n", "shop", "--name", "web", "--domain", "a.example.com=80", "x")
    assert "web is published at https://a.example.com/" in done.stderr
    done = await hivemind("domain", "add", "b.example.com", "web", "-n", "shop", "-d")
    assert done.exit_code == 0, done.output
    app = json.loads((await hivemind("app", "info", "web", "-n", "shop", "-o", "json")).stdout)
    assert [route["domain"] for route in app["routes"]] == ["a.example.com", "b.example.com"]


def test_published_ports_are_at_the_host_of_the_server():
    ports = [
        {"container_port": 80, "host_port": 8080},
        {"container_port": 5432, "host_port": 5432, "host_address": "127.0.0.1"},
        {"container_port": 9000},
    ]
    assert list_app_urls({"ports": ports}, "https://[fd00::1]:4483") == [
        "http://[fd00::1]:8080",
        "tcp://127.0.0.1:5432",
    ]


async def test_whoami_names_the_user(hivemind):
    shown = json.loads((await hivemind("whoami", "-o", "json")).stdout)
    assert (shown["username"], shown["role"], shown["api_key"]) == ("admin", "admin", None)


async def test_the_health_of_a_user_of_one_namespace_omits_the_others(world, hivemind):
    for namespace in ("shop", "blog"):
        await hivemind("run", "-d", "-n", namespace, "--name", "web", "x")
    member = await scoped(world, ("*", "*", "namespace/shop"))
    assert (await member.get("/health"))["components"]["containers"]["total"] == 1
    assert json.loads((await hivemind("status", "-o", "json")).stdout)["components"]["containers"]["total"] == 2


def test_doctor_recognises_a_daemon_with_another_data_dir():
    owner = doctor_findings.describe_process(
        "python3", ["python3", "/opt/bin/hivemind", "daemon", "--data-dir", "/srv"]
    )
    (finding,) = doctor_findings.evaluate_ports(
        {(4483, "tcp"): f"in use, by {owner} (pid 7)"}, {(4483, "tcp"): "api_port"}
    )
    assert "--data-dir" in finding.advice
    assert doctor_findings.describe_process("nginx", ["nginx", "daemon"]) == "nginx"
