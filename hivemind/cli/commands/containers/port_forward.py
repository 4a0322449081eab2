"""The ``hivemind port-forward`` command, which forwards local ports to a container through any node."""

import functools
from collections.abc import Awaitable, Callable, Sequence
from typing import NamedTuple

import click
lazy import trio

from hivemind.cli.connection.session import Session, pass_session
from hivemind.client.address import path_part
from hivemind.system.interruptible import run_interruptible
lazy from hivemind.client import Client, ClientError
lazy from hivemind.client.exec import Ended, open_port
lazy from hivemind.system.exception_groups import first_error

_CHUNK_BYTES = 64 * 1024
_MAX_PORT = 65535


class _PortMapping(NamedTuple):
    """A mapping from a local port to a container port. `local` is 0 for any free port."""

    local: int
    remote: int


@click.command("port-forward")
@click.argument("name")
@click.argument("ports", nargs=-1, required=True, metavar="[LOCAL:]PORT...")
@click.option(
    "--address",
    "addresses",
    multiple=True,
    default=["127.0.0.1"],
    show_default=True,
    help="Local address to listen on (repeatable).",
)
@pass_session
def port_forward(session: Session, name: str, ports: Sequence[str], addresses: Sequence[str]) -> None:
    """Forward local ports to a container, until Ctrl-C.

    NAME is an app or a container. For an app, each connection goes to its first running container.

    \b
    hivemind port-forward db 5432              the same local port
    hivemind port-forward web 8080:80 9000     several ports
    hivemind port-forward web :80              any free port
    """

    forwarded = [_parse_port_mapping(text) for text in ports]
    session.run(lambda client: _require_container(client, name))
    listening = [address for text in addresses for address in text.split(",")]
    try:
        # A Ctrl-C inside a connection's task could be lost, or leave its cancel scopes half closed.
        run_interruptible(_listen_and_forward, session, name, forwarded, listening, can_prompt=False)
    except* KeyboardInterrupt:
        click.echo()


def _parse_port_mapping(text: str) -> _PortMapping:
    """Parse a `[LOCAL:]PORT` argument. Raises click.UsageError."""
    local, colon, remote = text.rpartition(":")
    try:
        port = _PortMapping(int((local or "0") if colon else remote), int(remote))
    except ValueError:
        port = _PortMapping(-1, -1)
    if not (0 <= port.local <= _MAX_PORT and 0 < port.remote <= _MAX_PORT):
        raise click.UsageError(f"expected [LOCAL:]PORT, such as 8080:80, got {text!r}")
    return port


async def _require_container(client: Client, name: str) -> None:
    """Raise ApiError if the container does not exist."""
    await client.get(f"/containers/{path_part(name)}")


async def _listen_and_forward(
    session: Session, name: str, ports: Sequence[_PortMapping], addresses: Sequence[str]
) -> None:
    async with trio.open_nursery() as nursery:
        for port in ports:
            for address in addresses:
                try:
                    listeners = await trio.open_tcp_listeners(port.local, host=address)
                except OSError as error:
                    raise click.ClickException(f"cannot listen on {address}:{port.local}: {error.strerror}") from None
                for listener in listeners:
                    number = listener.socket.getsockname()[1]
                    click.echo(f"Forwarding from {address}:{number} to port {port.remote} of {name}")
                connect = functools.partial(_forward_connection, session, name, port.remote)
                nursery.start_soon(trio.serve_listeners, connect, listeners)


async def _forward_connection(session: Session, name: str, port: int, local: trio.SocketStream) -> None:
    """Forward one connection. A failure is printed and closes only this connection."""
    try:
        opened = open_port(
            session.link.servers, session.credentials, name, port, namespace=session.namespace, ca=session.link.ca
        )
        async with opened as remote, trio.open_nursery() as nursery:

            async def send() -> None:
                while data := await local.receive_some(_CHUNK_BYTES):
                    await remote.send(bytes(data))
                await remote.send_eof()

            nursery.start_soon(_run_ignoring_broken_connection, send)
            while not isinstance(message := await remote.receive(), Ended):
                await local.send_all(message.data)
            nursery.cancel_scope.cancel()
    except (ClientError, trio.BrokenResourceError, BaseExceptionGroup) as error:
        problem = first_error(error) if isinstance(error, BaseExceptionGroup) else error
        if isinstance(problem, ClientError):
            click.echo(f"hivemind: port {port} of {name}: {problem}", err=True)
        elif not isinstance(problem, trio.BrokenResourceError):
            raise


async def _run_ignoring_broken_connection(work: Callable[[], Awaitable[None]]) -> None:
    """Run `work`, ignoring a broken connection. The local program may reset its connection at any time."""
    try:
        await work()
    except trio.BrokenResourceError:
        return
