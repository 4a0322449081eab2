"""Click commands whose arguments are a target, such as a container, followed by a command line to run there."""

from typing import Any

import click

IS_DELIMITED_KEY = "hivemind.delimited"
"""The key under which click's `meta` records that ``--`` came between the target and the command line."""


class TrailingCommand(click.Command):
    """A command that also accepts flags after its target, and a ``--`` before the command line, as kubectl does.

    For example: ``web-1 -it -- sh``. The first word after the target that is not a flag starts the command line.
    """

    allow_interspersed_args = False

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        before, words = self._split(ctx, args)
        if len(words) < 2 or not words[1].startswith("-"):
            return super().parse_args(ctx, args)
        target, *rest = words
        try:
            after, command = self._split(ctx, rest)
        except click.NoSuchOption, click.BadOptionUsage:
            if self.takes_flags_after_target(ctx, before, None, is_delimited=False):
                raise
            return super().parse_args(ctx, args)
        flags, first = rest[: len(rest) - len(command)], args[: len(args) - len(words)]
        is_delimited = flags[-1:] == ["--"]
        if flags != ["--"] and (
            first[-1:] == ["--"] or not self.takes_flags_after_target(ctx, before, after, is_delimited=is_delimited)
        ):
            return super().parse_args(ctx, args)
        ctx.meta[IS_DELIMITED_KEY] = is_delimited
        first = first[:-1] if first[-1:] == ["--"] else first
        return super().parse_args(ctx, [*first, *(flags[:-1] if is_delimited else flags), "--", target, *command])

    def takes_flags_after_target(
        self, ctx: click.Context, before: dict[str, Any], after: dict[str, Any] | None, *, is_delimited: bool
    ) -> bool:
        """Return whether the flags that follow the target are this command's, rather than part of the command line.

        Args:
            before: the values of the flags before the target.
            after: the values of those after it; None if this command does not have them all.
            is_delimited: whether ``--`` follows them.
        """
        return True

    def _split(self, ctx: click.Context, args: list[str]) -> tuple[dict[str, Any], list[str]]:
        """Return the values of the leading flags, and the words that follow them. Raises click.UsageError."""
        values = self.make_parser(ctx).parse_args(args=list(args))[0]
        first, rest = (values.get(each.name or "") for each in self.params if isinstance(each, click.Argument))
        return values, [*([first] if isinstance(first, str) else []), *(rest if isinstance(rest, tuple | list) else ())]


class EntrypointCommand(TrailingCommand):
    """A command whose command line goes to an entrypoint, and so may itself begin with a flag: ``web --version``.

    As in Docker, such flags belong to the command line, unless ``--`` follows them.
    """

    def takes_flags_after_target(
        self, ctx: click.Context, before: dict[str, Any], after: dict[str, Any] | None, *, is_delimited: bool
    ) -> bool:
        return is_delimited
