"""Tests that the operations and commands that the dashboard refers to exist."""

import re
from collections.abc import Iterator

import click

from api.catalog import all_routes
from consensus.authorization.access import NAMESPACED, RESOURCES, VERBS
from consensus.model.alert import AlertKind
from hivemind.cli.main import cli
from hivemind.dashboard import load_static_files

SCRIPTS = {
    path: file.body.decode()
    for path, file in load_static_files().items()
    if path.endswith(".js") and "/vendor/" not in path
}


def test_every_operation_used_by_the_dashboard_exists() -> None:
    known = {f"{route.method} {route.path}" for route in all_routes()}
    named = {
        operation
        for text in SCRIPTS.values()
        for operation in re.findall(r'"((?:GET|POST|PUT|PATCH|DELETE) /[^"]*)"', text)
    }
    assert len(named) > 100
    assert named - known == set()


def test_all_alerts_have_a_remedy() -> None:
    assert [kind for kind in AlertKind if f'"{kind}": [' not in SCRIPTS["/parts/alerts.js"]] == []


def test_all_permissions_can_be_chosen() -> None:
    script = SCRIPTS["/pages/users/permissions.js"]
    lists = {name: set(words.split()) for name, words in re.findall(r'const (\w+) = "([^"]*)"\.split', script)}
    assert lists == {"NAMESPACED": NAMESPACED, "OF_CLUSTER": set(RESOURCES) - NAMESPACED}
    assert [verb for verb in VERBS if f' {verb}: "' not in script] == []


def test_texts_avoid_phrases_that_read_like_a_translation() -> None:
    phrases = r"""["`>]Of (the|a) |\bEmpty: |[Oo]ne (rule )?a line|\b[Tt]hat of |\b(is|are|not|\}) well\b|has begun"""
    phrases += r"|goes on\b|\bgossip|\bpresent (settings|password)|>To the |\bleads? (to|nowhere)"
    # Without comments.
    texts = {path: re.sub(r"(?s)/\*.*?\*/|(?<![:\\])//[^\n]*", "", text) for path, text in SCRIPTS.items()}
    assert [(path, found.group()) for path, text in texts.items() for found in re.finditer(phrases, text)] == []


def find_command_expressions(text: str) -> Iterator[str]:
    """What stands in `command=${…}`, `<Command words=${…}`, `command: […]` and `const command = …;`."""
    for start in re.finditer(r"\b(?:command|words)=\$\{|\bcommand: \[|\bconst command = ", text):
        if start.group().endswith("= "):
            yield text[start.end() : text.index(";\n", start.end())]
            continue
        opening = text[start.end() - 1]
        depth, end = 1, start.end()
        while depth:
            depth += {opening: 1, {"{": "}", "[": "]"}[opening]: -1}.get(text[end], 0)
            end += 1
        yield text[start.end() : end - 1]


def find_usage_error(expression: str) -> str | None:
    """Why the command line would refuse the literal words of an expression."""
    command: click.Command = cli
    context = click.Context(cli)
    for word in re.findall(r'"([^"]*)"', expression):
        if word.startswith("--") and word != "--" and command is not cli:
            if not any(word in (*each.opts, *each.secondary_opts) for each in command.params):
                return f"{command.name} has no option {word}"
        elif isinstance(command, click.Group):
            found = command.get_command(context, word)
            if found is None and command is not cli:
                return f"{command.name} has no command {word}"
            command = found or command
    return None


def test_every_command_shown_in_the_dashboard_exists() -> None:
    found = [(path, expression) for path, text in SCRIPTS.items() for expression in find_command_expressions(text)]
    assert len(found) > 80
    assert [f"{path}: {wrong}" for path, expression in found if (wrong := find_usage_error(expression))] == []
