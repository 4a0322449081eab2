"""The ``hivemind image push`` command, which pushes an image from the local Docker engine to the cluster.

The engine itself does the push, so only the layers that the cluster lacks are sent. It pushes to a loopback registry,
for which it needs no certificate. Every node has such a registry. On other machines, this command runs a temporary one
that forwards all requests to the cluster.
"""

import sys
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
lazy import ssl

import click

from consensus.model.cluster_image import tagged
from consensus.model.namespace import DEFAULT
from hivemind.cli.connection.session import Session, pass_session
from hivemind.client import Basic
from hivemind.deploying.connection import fetch_all_rows
from hivemind.terminal.notes_and_exit_codes import print_note
from hivemind.terminal.printing import print_in_output_format
from runtime.registry.messages import LOOPBACK_HEADER, TOKEN_USER
lazy from hivemind.cli.commands.images.local_engine import LocalDockerClient
lazy from hivemind.cli.commands.images.registry_bridge import open_registry_proxy
lazy from hivemind.client import Credentials, plain
lazy from hivemind.client._async.requests import AsyncRequests
lazy from hivemind.client.http_connection import HttpConnection
lazy from hivemind.client.http_messages import list_connection_errors
lazy from hivemind.client.trust import trusted
lazy from runtime.engine.errors import EngineError, ImageNotFound, ImagePullFailed
lazy from runtime.engine.registry_login import RegistryLogin
lazy from runtime.registry.repository_paths import to_engine_name

_REMOTE_ENGINE_HINT = """
The engine does not reach this command: it is on another machine, or in a virtual one. Run the command there, or use
`docker push` with TLS (`hivemind help images`)."""
_TIMEOUT_S = 5.0


@click.command()
@click.argument("image")
@click.option("--as", "name", help="Name in the cluster (default: the same).")
@pass_session
def push(session: Session, image: str, name: str | None) -> None:
    """Push an image from the local Docker engine to the cluster, for all nodes to run."""
    if sys.platform == "win32":
        raise click.ClickException(
            "this command cannot reach Docker on Windows: use `hivemind image build`, or `docker push` with TLS"
            " (`hivemind help images`)"
        )
    if session.credentials is None:
        raise click.UsageError("log in first: `hivemind login`")
    try:
        # Podman does not report the digest that it pushed.
        digest = (
            _push_through_engine(session, session.credentials, image, name or image)
            or _find_cluster_image_digest(session, name or image)
            or ""
        )
    except ImageNotFound as error:
        # The image may already be in the cluster, because `image build` stores images there directly.
        held = _find_cluster_image_digest(session, image) if name is None else None
        if held is None:
            raise click.ClickException(str(error)) from None
        digest = held
        print_note(f"the cluster already has {tagged(image)}")
    except EngineError as error:
        hint = _REMOTE_ENGINE_HINT if isinstance(error, ImagePullFailed) and "connection refused" in str(error) else ""
        raise click.ClickException(f"{error}{hint}") from None
    print_in_output_format(session.output, {"image": tagged(name or image), "digest": digest})


def _find_cluster_image_digest(session: Session, image: str) -> str | None:
    """Return the digest of an image in the cluster's registry, or None if it is not there."""
    namespace = session.namespace or DEFAULT
    held = {
        (each["namespace"], each["name"]): each["digest"] for each in fetch_all_rows(session, "/images/held", "images")
    }
    return held.get((namespace, tagged(image)))


def _push_through_engine(session: Session, credentials: Credentials, image: str, name: str) -> str:
    """Push the local `image` to the cluster as `name`, and return its digest. Raises EngineError."""
    engine = LocalDockerClient()
    image_id = engine.fetch_image_id(image)
    with _open_registry(session, credentials) as login:
        passing = to_engine_name(login.place, session.namespace or DEFAULT, name)
        with engine.temporary_tag(passing, image_id, lasting=tagged(name)):
            return engine.push(passing, login, partial(click.echo, err=True))


@contextmanager
def _open_registry(session: Session, credentials: Credentials) -> Iterator[RegistryLogin]:
    """Find or start a loopback registry that stores images in the cluster, and yield its credentials."""
    link = session.link
    server = session.ask(_find_responding_server, anonymous=True) if len(link.servers) > 1 else link.servers[0]
    address = _find_loopback_registry_address(server, credentials, link.ca)
    if address:
        given = credentials if isinstance(credentials, Basic) else Basic(TOKEN_USER, credentials.token)
        yield RegistryLogin(place=address, username=given.username, password=given.password, source="")
        return
    with open_registry_proxy(server, credentials, link.ca) as address:
        yield RegistryLogin(place=address, username="", password="", source="")


async def _find_responding_server(client: AsyncRequests) -> str:
    """Return the first server that responds."""
    await client.request("GET", "/health")
    return client.server


def _find_loopback_registry_address(server: str, credentials: Credentials, ca: str | None) -> str:
    """Return the address of the server's loopback registry, or "" unless the server runs on this machine."""
    if not plain.is_plain([server], ca):
        return ""
    tls = trusted(ca) if server.startswith("https:") else None
    expected = _fetch_registry_address(server, {"Authorization": credentials.header}, tls)
    address = expected.partition(" ")[0]
    # Probe without credentials: the server may be behind a tunnel, and another program may be listening on this port.
    return address if address and _fetch_registry_address(f"http://{address}", {}, None) == expected else ""


def _fetch_registry_address(server: str, headers: dict[str, str], tls: ssl.SSLContext | None) -> str:
    """Return the loopback address that the registry at `server` reports in a response header, or "" if none."""
    try:
        connection = HttpConnection(server, _TIMEOUT_S, tls)
        try:
            _, answered = connection.send("GET", f"{server}/v2/", headers, None, _TIMEOUT_S)
        finally:
            connection.close()
    except list_connection_errors():
        return ""
    return str(answered.get(LOOPBACK_HEADER, ""))
