"""Tests that all commands with a trailing command line parse flags and ``--`` in the same way."""

import click
import pytest

from hivemind.cli.main import cli


def list_commands(command, path=()):
    if not isinstance(command, click.Group):
        yield " ".join(path), command
        return
    context = click.Context(command)
    for name in command.list_commands(context):
        yield from list_commands(command.get_command(context, name), (*path, name))


def find_command(path):
    command = cli
    for name in path.split():
        command = command.get_command(click.Context(command), name)
    return command


def parse_namespace_and_command(command, words, **outer):
    values = command.make_context("test", words.split(), obj=outer).params
    return values["namespace"], " ".join(values.get("command") or values["args"])


def test_a_namespace_and_a_delimiter_may_follow_the_target():
    checked = set()
    for path, command in (*list_commands(cli), ("stack compose-run", find_command("stack compose-run"))):
        arguments = [each for each in command.params if isinstance(each, click.Argument)]
        if arguments and arguments[-1].nargs == -1 and arguments[-1].name in ("args", "command"):
            target = " web" * len(arguments[1:])
            for words in (f"{target} -n shop --", f"-n shop {target} --"):
                assert parse_namespace_and_command(command, f"{words} head -n 5 -- file") == (
                    "shop",
                    "head -n 5 -- file",
                ), path
            checked.add(path)
    assert checked >= {"run", "exec", "set", "stack run", "app update", "job create"}


@pytest.mark.parametrize("path", ["stack run", "stack compose-run"])
@pytest.mark.parametrize(
    ("words", "expected"),
    [
        ("web -n shop rake -n x", ("shop", "rake -n x")),
        ("web -T --namespace=shop rake", ("shop", "rake")),
        ("-n shop web -e A=b -- -x", ("shop", "-x")),
        ("-n shop -- web ls", ("shop", "ls")),
        # These flags are for the service's entrypoint, as in `docker compose run`.
        ("web --version", (None, "--version")),
        ("web --help", (None, "--help")),
        ("web -e puts", (None, "-e puts")),
        ("web -n", (None, "-n")),
        ("-n shop web -n 5", ("shop", "-n 5")),
        ("--entrypoint head web -n 5", (None, "-n 5")),
        ("-- web -n 5", (None, "-n 5")),
        ("web git log -- file", (None, "git log -- file")),
    ],
)
def test_a_service_command_keeps_the_flags_of_its_entrypoint(path, words, expected):
    assert parse_namespace_and_command(find_command(path), words) == expected


def test_a_namespace_before_the_command_name_counts_as_given():
    assert parse_namespace_and_command(find_command("stack run"), "web -n 5", namespace="shop") == (None, "-n 5")
