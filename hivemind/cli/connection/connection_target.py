"""Choose how a CLI command connects to its cluster, preferring TLS with a pinned CA.

The result is a `ConnectionTarget`: the server URLs and the CA to trust. `login` pins the cluster's CA on first use, as
ssh does with a host key. All other commands use that pin and never fall back to an unpinned connection. Without a pin,
a remote ``http://`` URL is upgraded to TLS if the node supports it, and is otherwise used with a warning.
"""

import os
import sys
from collections.abc import Sequence
from urllib.parse import urlsplit
lazy from ipaddress import ip_address
lazy from socket import AF_INET, inet_pton

import click
from msgspec import Struct

from hivemind.cli.connection import saved_contexts as contexts
from hivemind.cli.connection.saved_contexts import Context
from hivemind.client.errors import ServerUnreachable, UntrustedServer
from hivemind.terminal.notes_and_exit_codes import print_note
lazy from hivemind.client.pinning import (
    FINGERPRINT,
    accepts,
    fetch_ca,
    find_newest,
    fingerprint,
    offered_ca,
    on_rotation,
    pinned_context,
    secured,
)
lazy from hivemind.client.trust import authorities, urls_for

FINGERPRINT_VARIABLE = "HIVEMIND_CA_FINGERPRINT"
_FINGERPRINT_HINT = "`hivemind admin ca --fingerprint` on a node prints the right one"


class ConnectionTarget(Struct, frozen=True):
    """The server URLs and the trusted CA with which a command connects to its cluster.

    Attributes:
        servers: the node URLs. All use ``https://`` if `ca` is set.
        ca: the cluster's CA certificate (PEM). None means plain HTTP, or TLS verified by the system's trust store.
    """

    servers: Sequence[str]
    ca: str | None = None

    @property
    def newest_ca(self) -> str | None:
        """The current CA: `ca`, or its successor if a connection has revealed a CA rotation."""
        return self.ca and find_newest(self.ca)


def choose_target(servers: Sequence[str], token: str | None) -> ConnectionTarget:
    """Choose the `ConnectionTarget` for a command. `token` is its API token, or None if it uses other credentials.

    Raises:
        ServerUnreachable: the CA had to be fetched from the servers, and none responded.
        UntrustedServer: the servers' CA does not match HIVEMIND_CA_FINGERPRINT.
        click.UsageError: that variable or the contexts file is malformed.
    """
    saved = _load_contexts()
    if expected := os.environ.get(FINGERPRINT_VARIABLE):
        return _make_target_by_fingerprint(servers, expected, saved)
    owner = next((each for each in saved if token is not None and each.token == token), None)
    if owner is not None and owner.ca is not None:
        # The token belongs to this cluster, so require its CA from any node. Only a public domain of the cluster
        # presents a different CA.
        if (
            _context_has_any_server(owner, servers)
            or _list_http_urls(servers)
            or _fetch_first_offered_ca(servers)[1] is not None
        ):
            return _make_pinned_target(servers, owner.ca)
        return ConnectionTarget(servers)
    if are_all_loopback_http(servers):
        return ConnectionTarget(servers)
    if known := _list_pinned_cas(saved, servers):
        return _make_pinned_target(servers, known[0])
    if not _list_http_urls(servers):
        return ConnectionTarget(servers)
    server, ca = _fetch_first_offered_ca(servers)
    if ca is None:
        _warn_of_plain_http(servers)
        return ConnectionTarget(servers)
    if owner is not None and _context_has_any_server(owner, servers):
        # The context was saved by an older version, which did not pin the CA.
        contexts.pin_ca(owner, ca)
        _report_pinned_ca(server, ca)
    # Put this server first, because the servers listed before it did not respond.
    return _make_pinned_target([server, *(other for other in servers if other != server)], ca)


def choose_login_target(servers: Sequence[str], expected: str | None) -> ConnectionTarget:
    """Choose the server URLs and the CA for `login`, which then pins that CA.

    `expected` is the user's CA fingerprint, if any.

    Raises ServerUnreachable if no server responds, UntrustedServer if the CA does not match the fingerprint, and
    click.UsageError for malformed settings. It also fails if the CA has changed or the user rejects it.
    """
    saved = _load_contexts()
    if expected:
        return _make_target_by_fingerprint(servers, expected, saved)
    server, ca = _fetch_first_offered_ca(servers)
    if ca is not None and ca in _list_pinned_cas(saved, servers):
        return _make_pinned_target(servers, ca)
    # Ignore pins for loopback: local clusters are often recreated at the same address, and no network is involved.
    known = [] if ca is not None and are_all_loopback_http(servers) else _list_pinned_cas(saved, servers)
    if known and ca is not None and _find_successor_ca(server, known[0]) == ca:
        return _make_pinned_target(servers, ca)
    if known:
        found = "no longer offers TLS with a cluster's CA" if ca is None else f"has the CA {_compute_fingerprint(ca)}"
        advice = "" if ca is not None else "; `hivemind context rm NAME` forgets the pin"
        raise UntrustedServer(f"{server} {found}, but {_compute_fingerprint(known[0])} is pinned{advice}")
    if ca is None:
        _warn_of_plain_http(servers)
        return ConnectionTarget(servers)
    if not any(each.ca == ca for each in saved):
        if _list_http_urls([server]):
            # Pin without asking: scripts that use http:// must keep working, and TLS does them no harm.
            _report_pinned_ca(server, ca)
        elif _is_trusted_by_system(server):
            return ConnectionTarget(servers)
        else:
            _confirm_ca_fingerprint(server, ca)
    return _make_pinned_target(servers, ca)


def find_pinned_target(servers: Sequence[str]) -> ConnectionTarget | None:
    """Return a `ConnectionTarget` with the CA pinned for `servers`, or None if there is no pin. Makes no request."""
    pins = _list_pinned_cas(_load_contexts(), servers)
    return _make_pinned_target(servers, pins[0]) if pins else None


def list_saved_node_urls(ca: str) -> Sequence[str]:
    """Return the HTTPS URLs of the nodes that were saved at login for the cluster with this CA."""
    return urls_for(next((each.nodes for each in _load_contexts() if each.ca == ca and each.nodes), ()), ca)


def _load_contexts() -> list[Context]:
    """Return the saved contexts, the current one first."""
    try:
        saved = contexts.load_contexts()
    except PermissionError, NotADirectoryError:
        # A service account may have no home directory.
        return []
    return [each for name, each in sorted(saved.contexts.items(), key=lambda item: item[0] != saved.current)]


def _list_pinned_cas(saved: Sequence[Context], servers: Sequence[str]) -> list[str]:
    return [each.ca for each in saved if each.ca is not None and _context_has_any_server(each, servers)]


def _context_has_any_server(context: Context, servers: Sequence[str]) -> bool:
    return not set(map(_get_host_port, context.server.split(","))).isdisjoint(map(_get_host_port, servers))


def _get_host_port(server: str) -> str:
    """Return a URL's ``host:port``, which identifies a server with or without TLS."""
    url = urlsplit(server.strip())
    place = url.netloc.rpartition("@")[2].lower()
    has_port = place.rpartition(":")[2].isdecimal()
    return place if has_port else f"{place}:{443 if url.scheme == 'https' else 80}"


def _list_http_urls(servers: Sequence[str]) -> list[str]:
    return [server for server in servers if urlsplit(server).scheme == "http"]


def are_all_loopback_http(servers: Sequence[str]) -> bool:
    """Return whether all `servers` are ``http://`` URLs of loopback addresses."""
    return len(_list_http_urls(servers)) == len(servers) and all(map(_is_loopback, servers))


def _is_loopback(server: str) -> bool:
    host = urlsplit(server).hostname or ""
    try:
        if ":" not in host:
            return inet_pton(AF_INET, host)[0] == 127
        return ip_address(host).is_loopback
    except OSError, ValueError:
        return host == "localhost"


def _make_pinned_target(servers: Sequence[str], ca: str) -> ConnectionTarget:
    on_rotation(_on_ca_rotation)
    return ConnectionTarget(urls_for(servers, ca), ca)


def _on_ca_rotation(pinned: str, successor: str) -> None:
    """Report a CA rotation, and replace the pinned CA with its successor in the saved contexts.

    Certificates signed by the old CA are rejected from then on.
    """
    news = f"The cluster has a new CA, whose fingerprint is {_compute_fingerprint(successor)}"
    if os.environ.get(FINGERPRINT_VARIABLE) == _compute_fingerprint(pinned):
        print_note(f"warning: {news}; put that into {FINGERPRINT_VARIABLE}, or the earlier CA stays trusted")
    else:
        print_note(f"{news}; {_FINGERPRINT_HINT}")
    try:
        for each in _load_contexts():
            if each.ca == pinned:
                contexts.pin_ca(each, successor)
    except OSError as error:
        print_note(f"warning: the new CA is not saved: {error}")


def _compute_fingerprint(ca: str) -> str:
    return fingerprint(ca)


def _make_target_by_fingerprint(servers: Sequence[str], expected: str, saved: Sequence[Context]) -> ConnectionTarget:
    if FINGERPRINT.fullmatch(expected) is None:
        raise click.UsageError(
            f"--ca-fingerprint or {FINGERPRINT_VARIABLE}: expected 52 characters of a-z and 2-7; {_FINGERPRINT_HINT}"
        )
    known = (each.ca for each in saved if each.ca is not None and _compute_fingerprint(each.ca) == expected)
    return _make_pinned_target(servers, next(known, None) or fetch_ca(*servers, fingerprint=expected))


def _fetch_first_offered_ca(servers: Sequence[str]) -> tuple[str, str | None]:
    """Return the first server that responds, and the CA that it presents. Raises ServerUnreachable."""
    for server in servers[:-1]:
        try:
            return server, offered_ca(server)
        except ServerUnreachable:
            continue
    return servers[-1], offered_ca(servers[-1])


def _find_successor_ca(server: str, pinned: str) -> str | None:
    """Return the successor of the pinned CA, or None if `server` cannot prove a rotation from the pinned CA."""
    on_rotation(_on_ca_rotation)
    return find_newest(pinned) if accepts(pinned_context(pinned), secured(server)) else None


def _is_trusted_by_system(server: str) -> bool:
    """Return whether the server's certificate is valid under the system's trust store or SSL_CERT_FILE."""
    return accepts(authorities(), server)


def _confirm_ca_fingerprint(server: str, ca: str) -> None:
    """Ask the user to confirm the fingerprint of an unknown CA.

    Raises ServerUnreachable if there is no terminal, and click.Abort if the user declines.
    """
    found = f"{server} belongs to a cluster that is not known yet. The fingerprint of its CA is"
    if not sys.stdin.isatty():
        raise ServerUnreachable(
            f"{found} {_compute_fingerprint(ca)}. There is no terminal to confirm it: use"
            f" --ca-fingerprint; {_FINGERPRINT_HINT}",
            refused=True,
        )
    click.echo(f"{found}\n\n    {_compute_fingerprint(ca)}\n\n{_FINGERPRINT_HINT}.", err=True)
    if not click.confirm("Does it match?", err=True):
        raise click.Abort


def _report_pinned_ca(server: str, ca: str) -> None:
    compare = "" if _is_loopback(server) else f"; {_FINGERPRINT_HINT}"
    print_note(f"Pinning the cluster's CA, whose fingerprint is {_compute_fingerprint(ca)}{compare}")


def _warn_of_plain_http(servers: Sequence[str]) -> None:
    if exposed := [server for server in _list_http_urls(servers) if not _is_loopback(server)]:
        print_note(
            f"warning: passwords, tokens and secrets travel in clear text to {', '.join(exposed)}: the server offers no"
            " TLS with a cluster's CA. Upgrade the node or remove its `tls: off`; see `hivemind help tls`"
        )
