"""Parse the arguments for a container's command, which follow ``--`` on the command line."""

import click

from hivemind.terminal.notes_and_exit_codes import print_note


class ContainerArgsCommand(click.Command):
    """A click command that collects a container's arguments in its `args` parameter.

    Extra words are accepted even without ``--``, but then a note tells the user how they were interpreted.
    """

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        has_dashes = "--" in args
        rest = super().parse_args(ctx, args)
        if (words := ctx.params.get("args")) and not has_dashes and not ctx.resilient_parsing:
            if words[0].endswith((".yaml", ".yml", ".json")) and not (
                ctx.params.get("file") or ctx.params.get("image")
            ):
                raise click.UsageError(f"files follow --file: `{ctx.command_path} -f {words[0]}`", ctx)
            text = " ".join(map(repr, words))
            print_note(f"note: {text} became arguments of the container's command, as after --; --image sets the image")
        return rest
