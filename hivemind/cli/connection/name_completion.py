"""Shell completion for the names of apps, nodes and other resources in CLI arguments."""

import io
import os
from collections.abc import Callable, Sequence
from contextlib import redirect_stderr, redirect_stdout
from typing import Any
lazy import threading

import click
lazy from click.shell_completion import CompletionItem

from hivemind.cli.compat.translation_rules import split_kubectl_kind
from hivemind.cli.lazy_commands import LazyCommands

_CREATING_COMMANDS = ("create", "deploy", "plan")
_RESOURCE_TYPE_BY_COMMAND = {
    "exec": "container",
    **dict.fromkeys(("logs", "port-forward", "scale", "stop", "start", "restart", "rm", "wait"), "app"),
    **dict.fromkeys(("inspect", "stats", "top", "set", "unset"), "app"),
    "rollback": "stack",
}
"""Maps each top-level command, such as `logs`, to the resource type whose names it completes."""
_TYPES_WITH_KIND_PREFIX = ("app", "container", "job", "deployment", "service")
"""The resource types whose names may have a kubectl kind prefix, as in ``deploy/web``.

Top-level commands accept the prefix too, except `rm`: ``rm service/web`` must not delete the app.
"""
_FORWARDED_OPTIONS = ("server", "token", "namespace")
_COMPLETION_TIMEOUT_S = 3.0


class _ResourceNameType(click.types.StringParamType):
    """A click parameter type for resource names, which gets its completions by running `ls` with `flags`."""

    def __init__(self, ls: Callable[[], click.Command], flags: Sequence[str], *, with_kind: bool) -> None:
        self._ls = ls
        self._flags = flags
        self._with_kind = with_kind

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        return split_kubectl_kind(value)[-1] if self._with_kind and isinstance(value, str) else value

    def shell_complete(self, ctx: click.Context, param: click.Parameter, incomplete: str) -> list[CompletionItem]:
        given = {**ctx.find_root().params, **{name: value for name, value in ctx.params.items() if value}}
        options = [f"--{name}={given[name]}" for name in _FORWARDED_OPTIONS if given.get(name)]
        # Exit after a timeout, so that an unreachable server cannot freeze the user's shell.
        limit = threading.Timer(_COMPLETION_TIMEOUT_S, os._exit, [0])
        limit.start()
        output = io.StringIO()
        try:
            with redirect_stdout(output), redirect_stderr(io.StringIO()):
                self._ls().main(["--bare", *self._flags, *options], prog_name="hivemind-names", standalone_mode=False)
        except Exception:
            # For example, the token has expired. Stay silent: an error message would garble the command line being
            # typed.
            return []
        finally:
            limit.cancel()
        return [CompletionItem(name) for name in output.getvalue().split() if name.startswith(incomplete)]


def make_resource_name_completer(noun: str) -> Callable[[click.Context, click.Parameter, str], list[CompletionItem]]:
    """Return a `shell_complete` callback for an option that names a resource of the type `noun`."""

    def complete(context: click.Context, parameter: click.Parameter, incomplete: str) -> list[CompletionItem]:
        root = context.find_root().command
        assert isinstance(root, click.Group)
        return _ResourceNameType(lambda: _find_list_command(root, noun), ["--quiet"], with_kind=False).shell_complete(
            context, parameter, incomplete
        )

    return complete


def add_name_completion(root: click.Group, name: str, command: click.Command) -> None:
    """Add shell completion of resource names to the first argument of `command` or of its subcommands.

    `name` is the command's name in `root`. The candidates come from the `ls` command of the matching resource type.
    """

    def visit(group: click.Group, *, with_kind: bool) -> None:
        commands = group.commands
        ls = commands.get("ls")

        def prepare(name: str, command: click.Command) -> None:
            if isinstance(command, click.Group):
                visit(command, with_kind=with_kind)
            elif ls is not None and name not in _CREATING_COMMANDS:
                short = any(each.name == "app" for each in ls.params)
                _add_first_argument_completion(
                    command, lambda: ls, ["--format={{.name}}"] if short else ["--quiet"], with_kind=with_kind
                )

        if isinstance(commands, LazyCommands):
            commands.prepare = prepare
        for name, command in commands.list_loaded() if isinstance(commands, LazyCommands) else commands.items():
            prepare(name, command)

    if isinstance(command, click.Group):
        visit(command, with_kind=name in _TYPES_WITH_KIND_PREFIX)
    elif name in _RESOURCE_TYPE_BY_COMMAND:
        flags = ["--format={{.name}}"] if _RESOURCE_TYPE_BY_COMMAND[name] == "container" else ["--quiet"]
        _add_first_argument_completion(
            command,
            lambda: _find_list_command(root, _RESOURCE_TYPE_BY_COMMAND[name]),
            flags,
            with_kind=name not in ("rm", "rollback"),
        )


def _find_list_command(root: click.Group, noun: str) -> click.Command:
    group = root.commands[noun]
    assert isinstance(group, click.Group)
    return group.commands["ls"]


def _add_first_argument_completion(
    command: click.Command, ls: Callable[[], click.Command], flags: Sequence[str], *, with_kind: bool
) -> None:
    argument = next((each for each in command.params if isinstance(each, click.Argument)), None)
    if argument is not None and (argument.type is click.STRING or isinstance(argument.type, _ResourceNameType)):
        argument.type = _ResourceNameType(ls, flags, with_kind=with_kind)
