"""Tests the random history generator: coverage of write routes, independence of the product, shrinking and replay."""

import ast
from dataclasses import replace
from itertools import product
from pathlib import Path

import pytest

from api.catalog import all_routes
from tests.sim.cluster.histories.commands import COMMANDS, DEPLOY_OPTIONS
from tests.sim.cluster.histories.faults import FAULTS
from tests.sim.cluster.histories.generation import draw_history, list_overlaps
from tests.sim.cluster.histories.notation import STARTS, parse_history
from tests.sim.cluster.histories.phases import PHASES
from tests.sim.cluster.histories.project import EDITS
from tests.sim.cluster.histories.runner import check_steps
from tests.sim.cluster.histories.shrinking import shrink
from tests.tidy.sources import PACKAGES

AREAS = (
    "/stacks",
    "/security/secrets",
    "/volumes",
    "/kept-copies",
    "/backup",
    "/nodes",
    "/cluster/reboot",
    "/host-paths",
)
EXEMPT = {
    "POST /stacks/{stack_name}/inspect": "It reads a git repository, and stores nothing.",
    "DELETE /stacks/{stack_name}/previews/{number}": "A preview is another stack, and histories have no pull requests.",
    "POST /stacks/{stack_name}/prepare-run": "It prepares a one-off container, which needs an attached terminal.",
    "POST /security/secrets/keygen": "It creates a secret for a git server, which no container mounts.",
    "POST /volumes/delete": "It is another form of DELETE /volumes/{volume_name}.",
    "PUT /volumes/{volume_name}/file": "It writes one file for a person, as another client of the volume would.",
    "PUT /backup-schedules/{name}": "It changes only when and where later backups are stored.",
    "PUT /backup-schedules/{name}/owner": "Histories have one user.",
    "PUT /nodes/{node_id}/labels": "It is another form of PATCH /nodes/{node_id}/labels.",
    "POST /nodes/{node_id}/lock-out": "It ends all sessions, and is a removal with a key rotation (test_lock_out.py).",
}
"""The writes that no history sends, and why."""


@pytest.mark.slow
def test_every_write_route_is_generated_or_exempt():
    writes = {f"{each.method} {each.path}" for each in all_routes() if each.method != "GET"}
    required = {each for each in writes if each.split()[1].startswith(AREAS)}
    drawn = {route for command in COMMANDS.values() for route in command.routes}
    assert sorted(required - drawn) == sorted(EXEMPT), "add a command to commands.py, or an exemption with its reason"
    assert drawn <= writes


@pytest.mark.slow
def test_random_histories_have_every_step_and_replay_from_their_text():
    # The rarest commands are in two of 1,000 histories.
    histories = [draw_history(seed) for seed in range(4000)]
    steps = {step for history in histories for step in history.steps}
    assert {step[0] for step in steps} == {*COMMANDS, *FAULTS, "wait", "until", "settle", "heal", "own-source"}
    assert {word for step in steps if step[0] == "deploy" for word in step[1:]} == {*EDITS, *DEPLOY_OPTIONS}
    assert {step[1] for step in steps if step[0] == "until"} == set(PHASES)
    assert {" ".join(step[1:]) for step in steps if step[0] == "set"} == set(COMMANDS["set"].choices)
    assert {(each.is_git, each.start) for each in histories} == set(product((False, True), ("", *STARTS)))
    for history in (*histories[:1000], *(history for _, history in list_overlaps())):
        assert parse_history(str(history)) == history
        check_steps(history)


@pytest.mark.parametrize(
    ("text", "message"),
    [("2 plain", "expected a header"), ("1 plain; dance", "got 'dance'"), ("1 plain; until noon", "got 'noon'")],
)
def test_an_invalid_history_text_is_refused(text, message):
    with pytest.raises(ValueError, match=message):
        check_steps(parse_history(text))


@pytest.mark.parametrize(
    "module",
    [
        "record",
        "versions",
        "data",
        "files",
        "migrations",
        "availability",
        "settled",
        "project",
        "saved",
        "settings",
        "own_source",
        "pauses",
    ],
)
def test_the_model_imports_nothing_from_the_product(module):
    nodes = list(ast.walk(ast.parse(Path(__file__).with_name(f"{module}.py").read_text())))
    imported = [node.module for node in nodes if isinstance(node, ast.ImportFrom)]
    imported += [name.name for node in nodes if isinstance(node, ast.Import) for name in node.names]
    assert [name for name in imported if name.split(".")[0] in PACKAGES] == []


def test_shrinking_keeps_only_what_the_failure_needs():
    def fails(history):
        names = [step[0] for step in history.steps if step[0] != "deploy" or "secret" in step]
        return history.volume != "plain" and "deploy" in names and "undo" in names[names.index("deploy") :]

    long = parse_history("3 copies+ seed=9; undo; stop; deploy db secret now; wait 3; drain data; undo; deploy; settle")
    assert str(shrink(long, fails)) == "1 pooled; deploy secret; undo"
    assert shrink(replace(long, steps=()), lambda _: False) == replace(long, steps=())
