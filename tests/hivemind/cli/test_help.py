"""Tests that the help recommends one command per task, and that the alternatives point to it."""

import re
import shlex

import click
import pytest
from click.testing import CliRunner

from hivemind.cli.command_table import MAIN_COMMANDS, RECOMMENDED
from hivemind.cli.main import cli

pytestmark = pytest.mark.slow
TASKS = re.compile(r"backup(-schedule)?|snapshot|export|restore|rollback|undo|revert|rerun|deploy(ment)?|clone")
WITHOUT_ALTERNATIVE = {
    "backup": "the group of the recommended commands",
    "backup export": "the only way to read backups without a cluster",
    "admin restore": "the only way to recreate a lost cluster",
}


def show_help(*words):
    result = CliRunner().invoke(cli, words, prog_name="hivemind", terminal_width=1000)
    assert result.exit_code == 0, result.output
    return result.output


def list_paths(group, path=()):
    for name, command in group.commands.items():
        yield (*path, name)
        if isinstance(command, click.Group):
            yield from list_paths(command, (*path, name))


def test_the_help_describes_few_commands_and_all_lists_the_rest():
    described = re.findall(r"^  ([a-z]+(?: [a-z]+)?)  +[A-Z]", show_help("--help"), re.MULTILINE)
    assert described == [name for commands in MAIN_COMMANDS.values() for name in commands]
    assert (described[0], len(described) <= 16) == ("stack deploy", True)
    assert {tuple(name.split()) for name in described} <= set(list_paths(cli))
    assert sorted(re.findall(r"^  (\S+)  +[A-Z]", show_help("help", "--all"), re.MULTILINE)) == sorted(cli.commands)


def test_alternative_deploy_backup_and_rollback_commands_point_to_the_recommended_one():
    recommended = set()
    for advice, paths in RECOMMENDED.items():
        words = shlex.split(advice.split("`")[1])[1:]
        command = [word for word in words[:2] if not word.isupper()]
        recommended.add(" ".join(command))
        text = show_help(*command, "--help")
        assert "Recommended" not in text
        assert all(word in text for word in words[2:] if word.startswith("--")), advice
        for path in paths:
            assert advice in show_help(*path.split(), "--help"), path
    ways = {" ".join(path) for path in list_paths(cli) if TASKS.fullmatch(path[-1])}
    helps = {path: show_help(*path.split(), "--help") for path in ways - recommended}
    silent = {path for path, text in helps.items() if "Recommended: `hivemind " not in text}
    assert silent == WITHOUT_ALTERNATIVE.keys()
