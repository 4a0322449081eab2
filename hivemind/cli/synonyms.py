"""Resolves synonyms for CLI commands, such as kubectl's names, and suggests equivalent commands.

Translations of other tools' complete commands are in compat/.
"""

import re
import sys
from collections.abc import Sequence
from typing import Any

import click

from hivemind.cli.command_table import MAIN_COMMANDS
from hivemind.cli.compat.compose import translate_compose
from hivemind.cli.compat.translation_rules import CommandTranslation, translate_by_rules
from hivemind.cli.connection.session import TYPED_ARGS_KEY
from hivemind.cli.error_handling import ErrorHandlingGroup, report_errors_and_exit
from hivemind.terminal.notes_and_exit_codes import ExitCode, warn
lazy from hivemind.cli.compat.kubectl import split_command_by_kind, translate_kubectl
lazy from hivemind.cli.compat.swarm import translate_swarm
lazy from hivemind.cli.compat.verb_completion import find_verb_completions
lazy from hivemind.client import ApiError

_VERBS = (("ls", "list"), ("info", "inspect", "show", "describe"), ("delete", "rm", "remove"), ("create", "add"))
"""Sets of synonymous verbs. A command group defines at most one verb of each set, and the others are its aliases."""
_RESOURCE_ALIASES = {
    "addresses": "address",
    "cj": "job",
    "cm": "config-file",
    "config": "config-file",
    "configmap": "config-file",
    "cronjob": "job",
    "daemonset": "app",
    "deploy": "app",
    "deployments": "app",
    "ds": "app",
    "endpoint": "service",
    "ep": "service",
    "hpa": "app",
    "ing": "domain",
    "ingress": "domain",
    "ingresses": "domain",
    "netpol": "network-policy",
    "no": "node",
    "ns": "namespace",
    "po": "container",
    "pod": "container",
    "pv": "volume",
    "pvc": "volume",
    "replicaset": "app",
    "rs": "app",
    "statefulset": "app",
    "sts": "app",
    "svc": "service",
}
"""Maps kubectl's resource names, and irregular plurals, to Hivemind's command groups."""
_KUBECTL_VERBS = ("get", "describe", "delete")
"""kubectl's verbs that precede the resource type."""
_TOOLS = {"docker": (), "docker-compose": ("compose",), "k3s": (), "kubectl": (), "nomad": (), "podman": ()}
"""Maps a tool name that users may type before a command, such as `docker`, to the words that replace it."""
_GLOBAL_FLAGS = ("-n", "--namespace", "--context", "-o", "--output")
_COMMANDS_WITH_BOOLEAN_VALUES = (
    "apply",
    "delete",
    "describe",
    "drain",
    "get",
    "logs",
    "rollout",
    "scale",
    "set",
    "stack",
    "wait",
)
"""Commands of kubectl and docker whose boolean flags may have values, as in ``--timestamps=true``."""
_KUBECTL_SETS = frozenset(("env", "image", "resources"))
_ON, _OFF = re.compile(r"^(--[a-z-]+|-[a-z])=true$"), re.compile(r"(--[a-z-]+|-[a-z])=false")
_IGNORED_DELETE_FLAGS = re.compile(r"--(ignore-not-found|now|force|(cascade|grace-period)=\S+)")
"""Flags of kubectl's ``delete`` and ``drain`` that are dropped. Containers have their own grace period."""
_IGNORE_NOT_FOUND = "hivemind.may-lack"
"""The key in click's `meta` that makes deleting a nonexistent object count as success."""


class RootGroup(ErrorHandlingGroup):
    """The root command group. It resolves synonyms, and suggests equivalents for other tools' commands."""

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        args = _strip_tool_prefix(args)
        if ctx.resilient_parsing and (group := find_verb_completions(args)) is not None:
            return args[0], group, []
        ctx.meta[TYPED_ARGS_KEY] = tuple(args)
        if args[0] in _KUBECTL_VERBS and not ctx.resilient_parsing:
            commands = split_command_by_kind(args, lambda kind: _find_kubectl_command_group(self, kind) is not None)
            if len(commands) > 1:
                return args[0], _MultiKindCommand(commands), []
            (args,) = commands
        args = self._translate_to_native_command(ctx, args)
        named = len(args) > 1 and not args[1].startswith("-") and "-f" not in args
        if args[0] in _KUBECTL_VERBS and (named or args[0] not in self.commands) and not ctx.resilient_parsing:
            raise click.UsageError(self._explain_unknown_kubectl_kind(args), ctx)
        return super().resolve_command(ctx, args)

    def _translate_to_native_command(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Translate `args` to Hivemind's own command words.

        Raises click.UsageError with an explanation if the command has no equivalent.
        """
        # Do not rewrite the arguments of a container's command, such as those that `set` takes.
        if args[0] in _COMMANDS_WITH_BOOLEAN_VALUES and (
            args[0] != "set" or ("--" not in args and _KUBECTL_SETS.intersection(args))
        ):
            args = [_ON.sub(r"\1", word) for word in args if not _OFF.fullmatch(word)]
        if args[0] in ("delete", "drain", "rm"):
            if "--ignore-not-found" in args:
                ctx.meta[_IGNORE_NOT_FOUND] = True
            args = [word for word in args if not _IGNORED_DELETE_FLAGS.fullmatch(word)]
        on_terminal = sys.stdin.isatty() and sys.stdout.isatty()
        known = translate_compose(args, on_terminal=on_terminal) or _translate_foreign_command(args)
        if known is not None and known.answer and not ctx.resilient_parsing:
            raise click.UsageError(known.answer, ctx)
        if known is not None and known.words:
            args = list(known.words)
            if known.may_lack:
                ctx.meta[_IGNORE_NOT_FOUND] = True
            for text in () if ctx.resilient_parsing else known.warnings:
                warn(text)
        if ctx.resilient_parsing and args[0] == "get" and len(args) > 1:
            args = ["describe", *args[1:]]  # unlike `get`, this completes names
        return resolve_synonyms(self, args)

    def _explain_unknown_kubectl_kind(self, args: Sequence[str]) -> str:
        """Return the error for a kubectl command whose resource kind is missing or does not exist in Hivemind."""
        kinds = "`hivemind help --all` lists the kinds of resources"
        if len(args) < 2 or args[1].startswith("-"):
            return f"expected a kind after {args[0]!r}, such as `hivemind {args[0]} pods`; {kinds}"
        return f"There is no kind {args[1]!r} here: {kinds}"

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Parse the arguments.

        Without a command, print the help as `--help` does, so that it can be piped into a pager.
        """
        # Drop a leading tool name such as `kubectl`, so that the flags after it apply to the root command.
        return super().parse_args(ctx, _strip_tool_prefix(args) if args or ctx.resilient_parsing else ["--help"])

    def invoke(self, ctx: click.Context) -> Any:
        try:
            return super().invoke(ctx)
        except SystemExit as end:
            if end.code != ExitCode.NOT_FOUND or _IGNORE_NOT_FOUND not in ctx.meta:
                raise
        except click.exceptions.NoArgsIsHelpError as error:
            click.echo(error.format_message())
        except click.exceptions.NoSuchCommand as error:
            word = error.command_name
            if error.ctx is None or error.ctx is ctx or word not in self.commands:
                raise
            raise click.UsageError(f"No such command {word!r}. Did you mean `hivemind {word}`?", error.ctx) from None

    def format_options(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """Write the help, with the commands before the options."""
        self.format_commands(ctx, formatter)
        click.Command.format_options(self, ctx, formatter)

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """Write the list of the main commands."""
        width = max(len(name) for commands in MAIN_COMMANDS.values() for name in commands)
        for heading, commands in MAIN_COMMANDS.items():
            with formatter.section(heading):
                formatter.write_dl([(name.ljust(width), summary) for name, summary in commands.items()])

    def format_epilog(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        formatter.write_paragraph()
        formatter.write_text(
            "`hivemind help --all` lists all commands, `hivemind COMMAND --help` explains one, and `hivemind help`"
            " lists the manual's topics."
        )


def _strip_tool_prefix(words: list[str]) -> list[str]:
    while len(words) > 1 and words[0] in _TOOLS:
        words = [*_TOOLS[words[0]], *words[1:]]
    return words


class _MultiKindCommand(click.Command):
    """Runs the commands for several resource kinds in sequence, as in kubectl's comma-separated kinds."""

    def __init__(self, commands: Sequence[list[str]]) -> None:
        super().__init__(commands[0][0])
        self._commands = commands

    def invoke(self, ctx: click.Context) -> None:
        assert ctx.parent is not None
        root = ctx.parent.command
        assert isinstance(root, RootGroup)
        # Resolve all commands before running the first.
        found = [root.resolve_command(ctx.parent, words) for words in self._commands]
        deletes = self.name == "delete"
        if deletes:
            found.sort(key=lambda each: each[0] == "service")
        errors: list[ApiError] = []
        for place, (name, command, args) in enumerate(found):
            assert command is not None
            if place:
                click.echo("---" if {"yaml", "-oyaml", "--output=yaml"} & set(args) else "")
            try:
                with command.make_context(name, args, parent=ctx.parent) as context:
                    command.invoke(context)
            except ApiError as error:
                if not deletes:
                    raise
                # A service may already have been deleted together with its app.
                if not (place and name == "service" and error.status == 404):
                    errors.append(error)
        report_errors_and_exit(errors)


def _translate_foreign_command(words: Sequence[str]) -> CommandTranslation | None:
    """Translate another tool's command, or return None if it is not known.

    Global flags, such as ``-n shop``, may appear at any position.
    """
    known = _translate_swarm_or_kubectl_flags(words) or translate_by_rules(words)
    if known is not None and known.words:
        return known
    left, shared = list[str](), list[str]()
    for place, word in enumerate(words):
        is_value = place > 0 and words[place - 1] in _GLOBAL_FLAGS
        (shared if is_value or word.partition("=")[0] in _GLOBAL_FLAGS else left).append(word)
    if not shared or "--" in words or not left:
        return known
    found = _translate_swarm_or_kubectl_flags(left) or translate_by_rules(left)
    return known if found is None or not found.words else found._replace(words=[*found.words, *shared])


def _translate_swarm_or_kubectl_flags(words: Sequence[str]) -> CommandTranslation | None:
    """Translate a Swarm or kubectl command whose flags have a different form in Hivemind."""
    if words[0] == "service":
        return translate_swarm(words)
    if words[0] in ("autoscale", "expose", "label", "scale", "set"):
        return translate_kubectl(words)
    return None


def resolve_synonyms(root: click.Group, words: Sequence[str]) -> list[str]:
    """Replace synonyms in `words`, the arguments of `root`, with the canonical resource types and verbs.

    ``nodes`` and ``get nodes`` become ``node ls``, and ``app rm web`` becomes ``app delete web``.
    """
    words = list(words)
    if (
        words[0] in _KUBECTL_VERBS
        and len(words) > 1
        and (noun := _find_kubectl_command_group(root, words[1])) is not None
    ):
        named = len(words) > 2 and not words[2].startswith("-")
        verb = "info" if named or words[0] == "describe" else "ls"
        words[:2] = [noun, "delete" if words[0] == "delete" else verb]
    elif words[0] not in root.commands and (noun := _find_resource_command_group(root, words[0])) is not None:
        plural = words[0].endswith("s") and (len(words) == 1 or words[1] not in ("-h", "--help"))
        words[:1] = [noun, "ls"] if plural and (len(words) == 1 or words[1].startswith("-")) else [noun]
    group: click.Command | None = root
    for place, word in enumerate(words):
        if not isinstance(group, click.Group):
            break
        words[place] = word if word in group.commands else _resolve_verb_synonym(group, word)
        group = group.commands.get(words[place])
    return words


def _find_kubectl_command_group(root: click.Group, word: str) -> str | None:
    """Return the name of the command group for the kubectl resource type `word`, or None.

    The word may be a plural. kubectl's deployments map to apps.
    """
    return "app" if word.removesuffix("s") == "deployment" else _find_resource_command_group(root, word)


def _find_resource_command_group(root: click.Group, word: str) -> str | None:
    """Return the name of the command group that `word` refers to, or None. The word may be a plural."""
    singular = word.removesuffix("s")
    for name in (word, singular, _RESOURCE_ALIASES.get(word), _RESOURCE_ALIASES.get(singular)):
        if name is not None and isinstance(root.commands.get(name), click.Group):
            return name
    return None


def _resolve_verb_synonym(group: click.Group, word: str) -> str:
    for verbs in _VERBS:
        if word in verbs:
            return next((verb for verb in verbs if verb in group.commands), word)
    return word
