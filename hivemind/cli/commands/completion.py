"""The ``hivemind completion bash|zsh|fish`` command, which prints a shell completion script.

connection/name_completion.py completes the names of resources.
"""

import click
from click.shell_completion import get_completion_class


@click.command()
@click.argument("shell", type=click.Choice(["bash", "zsh", "fish"]))
@click.pass_context
def completion(context: click.Context, /, shell: str) -> None:
    """Print a shell completion script.

    \b
    bash: source <(hivemind completion bash)      in ~/.bashrc
    zsh:  source <(hivemind completion zsh)       in ~/.zshrc
    fish: hivemind completion fish | source       in ~/.config/fish/config.fish
    """
    kind = get_completion_class(shell)
    if kind is None:
        raise click.UsageError(f"no completion for {shell}")
    click.echo(kind(context.find_root().command, {}, "hivemind", "_HIVEMIND_COMPLETE").source())
