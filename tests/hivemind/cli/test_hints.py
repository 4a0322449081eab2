"""Tests that commands suggested in messages exist and include the resource's namespace."""

import ast
import re
import shlex
from functools import cache

import click
import pytest

from hivemind.cli.error_handling import rewrite_api_hints_for_cli
from hivemind.cli.main import cli
from tests.hivemind.manual.parsing import find_usage_error, lenient
from tests.hivemind.manual.shell import ROOT
from tests.tidy.sources import PACKAGES, read_texts

NAMESPACED = re.compile(
    r"(app|job|pipeline|volume|service|secret|config-file|certificate|logs|wait|stop|start|restart|rm) "
)
CARRIERS = re.compile(
    r"format_(name_)?for_command\(|\b(app|argument|full|option|rest|scope|where)\b|busy\[2]|quote\(path\)"
)
"""Expressions whose value has `-n NAMESPACE` or ``NAMESPACE/`` where that is needed. A host path has no namespace."""
NOT_COMMANDS = re.compile(r"cluster ca$|(program|progress|vouch) 1|helm repo index")
"""The name of the CA, the prefixes of signed messages, and a command of Helm itself."""


def render_string_literal(node):
    """Return the text of a string, with ``<expression>`` for each value."""
    if isinstance(node, ast.JoinedStr):
        return "".join(map(render_string_literal, node.values))
    if isinstance(node, ast.FormattedValue):
        return f"<{ast.unparse(node.value)}>"
    return re.sub(r"\{(\w*)}", r"<\1>", node.value)


@cache
def list_texts():
    """Return the file and the text of each string that may have a command."""
    return [
        (name, render_string_literal(node))
        for name, source in read_texts(*PACKAGES)
        if re.search(r"hivemind [a-z{]|[^`]`[a-z-]+ [a-z]", source)
        for node in ast.walk(ast.parse(source))
        if isinstance(node, ast.JoinedStr) or (isinstance(node, ast.Constant) and isinstance(node.value, str))
    ]


@cache
def list_hints():
    """Return the file and the words of each suggested command."""
    hints = []
    for name, text in list_texts():
        for found in re.findall(r"(?<!`)`hivemind ([^`]+)`", text):
            # A command substitution is a second command.
            hints += [(name, " ".join(each.split())) for each in re.split(r"\$\(hivemind (.*)\)", found) if each]
    return hints


def list_other_hints():
    """Yield the commands that are built in steps, that omit the program's name, or that scripts and pages show."""
    groups = "|".join(name for name in cli.list_commands(None) if isinstance(cli.get_command(None, name), click.Group))
    for name, text in list_texts():
        found = re.findall(r"(?:^|:  +)hivemind ([a-z][^`#,\n]*)", text)
        found += re.findall(rf"(?<!`)`((?:{groups}) [a-z][^`]*)`", text)
        yield from ((name, each) for each in found if not NOT_COMMANDS.match(each))
    for path in (*(ROOT / "hivemind/dashboard/static").rglob("*.js"), *(ROOT / "hivemind").rglob("*.sh")):
        if "vendor" not in path.parts:
            text = re.sub(r"\$\{[^}]*}", "X", path.read_text())
            found = re.findall(r"""(?:[`"]|<code>|[.:] )hivemind ([a-z][^`"<\\\n.,;]*)""", text)
            yield from ((path.name, each) for each in found)


@pytest.mark.slow
def test_each_suggested_command_and_flag_exists():
    assert len(list_hints()) > 100
    others = list(list_other_hints())
    assert {file.rpartition(".")[2] for file, _ in others} == {"py", "js", "sh"}
    wrong = []
    with lenient():
        for file, hint in sorted({*list_hints(), *others}):
            # A flag whose name ends in a value cannot be checked here.
            words = shlex.split(re.sub(r"<.*?>", " X ", re.sub(r"--[\w-]*-<.*?>", "", hint)))
            problem = find_usage_error(words) or ""
            if re.search(r"No such (option|command)", problem) and not re.search("'[A-Z]+'", problem):
                wrong.append(f"{file}: {hint}: {problem}")
    assert not wrong, "\n".join(wrong)


@pytest.mark.slow
def test_each_suggested_command_includes_the_resources_namespace():
    # Rules for other tools repeat what the user typed.
    own = [(file, hint) for file, hint in list_hints() if "/compat/" not in file]
    named = [(file, hint) for file, hint in own if NAMESPACED.match(hint) and "<" in hint]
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
    message = rewrite_api_hints_for_cli(f"volume '{volume}' is used by {users}: scale its apps to 0 first")
    assert message.endswith(f"`hivemind {command}` first")
