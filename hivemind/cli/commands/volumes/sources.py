"""The ``hivemind volume bind`` and ``separate`` commands, which decide what data a compose file's mount gets."""

import click

from hivemind.cli.connection.session import Session, pass_session
from hivemind.client.address import path_part
from hivemind.terminal.printing import print_in_output_format


@click.command()
@click.argument("name")
@click.argument("source")
@click.option("--subpath", default="", help="The source's path within the volume (default: all of it).")
@click.option("--create", is_flag=True, help="Create the volume if it is missing. The next deploy fills it.")
@pass_session
def bind(session: Session, name: str, source: str, subpath: str, create: bool) -> None:
    """Give a mount's SOURCE the data in a volume, from the next deploy on.

    SOURCE is as in the compose file: a path such as ./data, or the key of a named volume. Name the stack with -n.
    """
    given, _, volume = name.rpartition("/")
    if not (stack := given or session.namespace):
        raise click.UsageError("expected the stack, as in -n STACK")
    body = {"source": source, "volume": volume, "sub_path": subpath, "create": create}
    path = f"/stacks/{path_part(stack)}/sources"
    print_in_output_format(session.output, session.ask(lambda client: client.post(path, body)))


@click.command()
@click.argument("name")
@click.argument("source")
@click.option("--stack", help="The stack that mounts SOURCE (default: the volume's stack).")
@pass_session
def separate(session: Session, name: str, source: str, stack: str | None) -> None:
    """Let a mount's SOURCE go on without a volume's data, which is kept.

    SOURCE is as in the compose file: a path such as ./data, or the key of a named volume. For an app
    outside a stack, it is the new volume's name, or the host path.
    """
    path, body = f"/volumes/{path_part(name)}/separations", {"source": source, "stack": stack}
    print_in_output_format(session.output, session.ask(lambda client: client.post(path, body)))
