"""All commands that messages suggest exist, and those about a row of a namespace say which namespace."""

from __future__ import annotations

import ast
import re
import shlex
from functools import cache

import pytest

from hivemind.cli.exits import suggest_commands
from tests.hivemind.manual.parsing import lenient, refusal
from tests.hivemind.manual.shell import ROOT
from tests.tidy.sources import PACKAGES

NAMESPACED = re.compile(
    r"(app|job|pipeline|volume|service|secret|config-file|certificate|logs|wait|stop|start|restart|rm) "
)
CARRIERS = re.compile(r"in_command\(|\.qualify\(|\b(app|argument|full|option|rest|scope|where)\b|busy\[2]")
"""Expressions whose value has `-n NAMESPACE` or ``NAMESPACE/`` where that is needed."""


def render(node):
    """Return the text of a string, with ``<expression>`` for each value."""
    if isinstance(node, ast.JoinedStr):
        return "".join(map(render, node.values))
    if isinstance(node, ast.FormattedValue):
        return f"<{ast.unparse(node.value)}>"
    return re.sub(r"\{(\w*)}", r"<\1>", node.value)


@cache
def list_hints():
    """Return the file and the words of each suggested command. Rules for other tools repeat what the user typed."""
    hints = []
    for path in (path for package in PACKAGES for path in (ROOT / package).rglob("*.py")):
        if "`hivemind " not in (source := path.read_text()) or path.parent.name == "compat":
            continue
        for node in ast.walk(ast.parse(source)):
            if isinstance(node, ast.JoinedStr) or (isinstance(node, ast.Constant) and isinstance(node.value, str)):
                found = re.findall(r"(?<!`)`hivemind ([^`]+)`", render(node))
                hints += [(path.name, " ".join(each.split())) for each in found]
    return hints


@pytest.mark.slow
def test_each_suggested_command_and_flag_exists():
    assert len(list_hints()) > 100
    wrong = []
    with lenient():
        for file, hint in list_hints():
            # A flag whose name ends in a value cannot be checked here.
            words = shlex.split(re.sub(r"<.*?>", " X ", re.sub(r"--[\w-]*-<.*?>", "", hint)))
            problem = refusal(words) or ""
            if re.search(r"No such (option|command)", problem) and not re.search("'[A-Z]+'", problem):
                wrong.append(f"{file}: {hint}: {problem}")
    assert not wrong, "\n".join(wrong)


@pytest.mark.slow
def test_each_command_about_a_named_row_has_its_namespace():
    named = [(file, hint) for file, hint in list_hints() if NAMESPACED.match(hint) and "<" in hint]
    assert len(named) > 20
    wrong = [
        f"{file}: {hint}"
        for file, hint in named
        if not re.search(r" (-n|--namespace) ", hint) and not any(map(CARRIERS.search, re.findall("<.*?>", hint)))
    ]
    assert not wrong, "\n".join(wrong)


@pytest.mark.parametrize(
    ("volume", "users", "command"),
    [
        ("data", "db.1.0123456789", "stop db"),
        ("shop/data", "db.1.0123456789, db.2.0123456789, my.app.1.0123456789", "stop db my.app -n shop"),
    ],
)
def test_a_volume_in_use_names_all_apps_to_stop(volume, users, command):
    message = suggest_commands(f"volume '{volume}' is used by {users}: scale its apps to 0 first")
    assert message.endswith(f"`hivemind {command}` first")
