"""Decides how a command reaches its cluster: by TLS with a pinned CA wherever that can be had.

`login` pins the CA, as ssh does with the key of a host. All other commands use that pin, and never go on without it.
Without a pin, an ``http://`` URL of another machine is used with TLS if the node speaks it, else with a warning.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Sequence
from urllib.parse import urlsplit

import click
from msgspec import Struct

from hivemind.cli.connection import saved_contexts as contexts
from hivemind.cli.connection.saved_contexts import Context
from hivemind.client.errors import ServerUnreachable, UntrustedServer
from hivemind.terminal.remarks import print_remark

FINGERPRINT_VARIABLE = "HIVEMIND_CA_FINGERPRINT"
_COMPARE = "`hivemind admin ca --fingerprint` on a node prints the right one"


class Link(Struct, frozen=True):
    """How a command reaches its cluster.

    Attributes:
        servers: URLs of nodes; all with ``https://`` if there is a `ca`.
        ca: the cluster's CA certificate (PEM). None: plain HTTP, or TLS by the authorities of the system.
    """

    servers: Sequence[str]
    ca: str | None = None

    @property
    def newest_ca(self) -> str | None:
        """`ca`, or the CA that has replaced it, as the connections so far have shown."""
        from hivemind.client.pinning import find_newest

        return self.ca and find_newest(self.ca)


def find_link(servers: Sequence[str], token: str | None) -> Link:
    """Return the link of a command that sends `token`, or other credentials if that is None.

    Raises:
        ServerUnreachable: the servers had to be asked for their CA, and none answered.
        UntrustedServer: their CA is not that of HIVEMIND_CA_FINGERPRINT.
        click.UsageError: that variable or the file of contexts is malformed.
    """
    saved = _load_contexts()
    if expected := os.environ.get(FINGERPRINT_VARIABLE):
        return _link_by_fingerprint(servers, expected, saved)
    owner = next((each for each in saved if token is not None and each.token == token), None)
    if owner is not None and owner.ca is not None:
        # The token is that cluster's, whichever node gets it. Only a public domain of the cluster has another CA.
        if _shares_a_node(owner, servers) or _list_plain(servers) or _find_server(servers)[1] is not None:
            return _make_pinned_link(servers, owner.ca)
        return Link(servers)
    if are_local(servers):
        return Link(servers)
    if known := _list_pins(saved, servers):
        return _make_pinned_link(servers, known[0])
    if not _list_plain(servers):
        return Link(servers)
    server, ca = _find_server(servers)
    if ca is None:
        _warn_of_plain(servers)
        return Link(servers)
    if owner is not None and _shares_a_node(owner, servers):
        # A login of a version that did not pin.
        contexts.pin(owner, ca)
        _say_pinned(server, ca)
    # The servers before this one have not answered.
    return _make_pinned_link([server, *(other for other in servers if other != server)], ca)


def make_login_link(servers: Sequence[str], expected: str | None) -> Link:
    """Return the link of a login, whose CA is to be saved. `expected` is the fingerprint that the user gave.

    Raises as `find_link`, also if the CA has changed or the user does not accept it.
    """
    saved = _load_contexts()
    if expected:
        return _link_by_fingerprint(servers, expected, saved)
    server, ca = _find_server(servers)
    if ca is not None and ca in _list_pins(saved, servers):
        return _make_pinned_link(servers, ca)
    # A machine's own clusters come and go at the same address, and no network lies between.
    known = [] if ca is not None and are_local(servers) else _list_pins(saved, servers)
    if known and ca is not None and _find_successor(server, known[0]) == ca:
        return _make_pinned_link(servers, ca)
    if known:
        found = "no longer offers TLS with a cluster's CA" if ca is None else f"has the CA {_compute_fingerprint(ca)}"
        advice = "" if ca is not None else "; `hivemind context rm NAME` forgets the pin"
        raise UntrustedServer(f"{server} {found}, but {_compute_fingerprint(known[0])} is pinned{advice}")
    if ca is None:
        _warn_of_plain(servers)
        return Link(servers)
    if not any(each.ca == ca for each in saved):
        if _list_plain([server]):
            # Scripts with http:// must go on, and lose nothing by TLS.
            _say_pinned(server, ca)
        elif _is_vouched_for(server):
            return Link(servers)
        else:
            _ask(server, ca)
    return _make_pinned_link(servers, ca)


def find_pinned_link(servers: Sequence[str]) -> Link | None:
    """Return the link by the CA that is pinned for `servers`, without asking them; None if there is no pin."""
    pins = _list_pins(_load_contexts(), servers)
    return _make_pinned_link(servers, pins[0]) if pins else None


def list_saved_nodes(ca: str) -> Sequence[str]:
    """Return the URLs of the nodes that the cluster with this CA named at a login. All have TLS."""
    from hivemind.client.trust import urls_for

    return urls_for(next((each.nodes for each in _load_contexts() if each.ca == ca and each.nodes), ()), ca)


def _load_contexts() -> list[Context]:
    """Return the saved contexts, the current one first."""
    try:
        saved = contexts.load()
    except (PermissionError, NotADirectoryError):
        # A service account may have no home of its own.
        return []
    return [each for name, each in sorted(saved.contexts.items(), key=lambda item: item[0] != saved.current)]


def _list_pins(saved: Sequence[Context], servers: Sequence[str]) -> list[str]:
    return [each.ca for each in saved if each.ca is not None and _shares_a_node(each, servers)]


def _shares_a_node(context: Context, servers: Sequence[str]) -> bool:
    return not set(map(_get_place, context.server.split(","))).isdisjoint(map(_get_place, servers))


def _get_place(server: str) -> str:
    """Return host and port, which are the same with and without TLS."""
    url = urlsplit(server.strip())
    place = url.netloc.rpartition("@")[2].lower()
    has_port = place.rpartition(":")[2].isdecimal()
    return place if has_port else f"{place}:{443 if url.scheme == 'https' else 80}"


def _list_plain(servers: Sequence[str]) -> list[str]:
    return [server for server in servers if urlsplit(server).scheme == "http"]


def are_local(servers: Sequence[str]) -> bool:
    """Return whether all are ``http://`` URLs on loopback."""
    return len(_list_plain(servers)) == len(servers) and all(map(_is_loopback, servers))


def _is_loopback(server: str) -> bool:
    from socket import AF_INET, inet_pton

    host = urlsplit(server).hostname or ""
    try:
        if ":" not in host:
            return inet_pton(AF_INET, host)[0] == 127
        # Imported here, because it takes longer than a request.
        from ipaddress import ip_address

        return ip_address(host).is_loopback
    except (OSError, ValueError):
        return host == "localhost"


def _make_pinned_link(servers: Sequence[str], ca: str) -> Link:
    from hivemind.client.pinning import on_rotation
    from hivemind.client.trust import urls_for

    on_rotation(_follow_rotation)
    return Link(urls_for(servers, ca), ca)


def _follow_rotation(pinned: str, successor: str) -> None:
    """Save the new CA in place of the pinned one, whose certificates are refused from now on."""
    news = f"The cluster has a new CA, whose fingerprint is {_compute_fingerprint(successor)}"
    if os.environ.get(FINGERPRINT_VARIABLE) == _compute_fingerprint(pinned):
        print_remark(f"warning: {news}; put that into {FINGERPRINT_VARIABLE}, or the earlier CA stays trusted")
    else:
        print_remark(f"{news}; {_COMPARE}")
    try:
        for each in _load_contexts():
            if each.ca == pinned:
                contexts.pin(each, successor)
    except OSError as error:
        print_remark(f"warning: the new CA is not saved: {error}")


def _compute_fingerprint(ca: str) -> str:
    from hivemind.client.pinning import fingerprint

    return fingerprint(ca)


def _link_by_fingerprint(servers: Sequence[str], expected: str, saved: Sequence[Context]) -> Link:
    from hivemind.client.pinning import FINGERPRINT, fetch_ca

    if FINGERPRINT.fullmatch(expected) is None:
        raise click.UsageError(
            f"--ca-fingerprint or {FINGERPRINT_VARIABLE}: expected 52 characters of a-z and 2-7; {_COMPARE}"
        )
    known = (each.ca for each in saved if each.ca is not None and _compute_fingerprint(each.ca) == expected)
    return _make_pinned_link(servers, next(known, None) or fetch_ca(*servers, fingerprint=expected))


def _find_server(servers: Sequence[str]) -> tuple[str, str | None]:
    """Return the first server that answers, and the CA that it presents. Raises ServerUnreachable."""
    from hivemind.client.pinning import offered_ca

    for server in servers[:-1]:
        try:
            return server, offered_ca(server)
        except ServerUnreachable:
            continue
    return servers[-1], offered_ca(servers[-1])


def _find_successor(server: str, pinned: str) -> str | None:
    """Return the CA that has replaced the pinned one, as `server` proves by that; None if it proves nothing."""
    from hivemind.client.pinning import accepts, find_newest, on_rotation, pinned_context, secured

    on_rotation(_follow_rotation)
    return find_newest(pinned) if accepts(pinned_context(pinned), secured(server)) else None


def _is_vouched_for(server: str) -> bool:
    """Return whether the system's authorities, or those of SSL_CERT_FILE, accept the server's certificate."""
    from hivemind.client.pinning import accepts
    from hivemind.client.trust import authorities

    return accepts(authorities(), server)


def _ask(server: str, ca: str) -> None:
    """Raise ServerUnreachable or click.Abort unless a person accepts the CA."""
    found = f"{server} belongs to a cluster that is not known yet. The fingerprint of its CA is"
    if not sys.stdin.isatty():
        raise ServerUnreachable(
            f"{found} {_compute_fingerprint(ca)}. There is no terminal to confirm it: use --ca-fingerprint; {_COMPARE}",
            refused=True,
        )
    click.echo(f"{found}\n\n    {_compute_fingerprint(ca)}\n\n{_COMPARE}.", err=True)
    if not click.confirm("Does it match?", err=True):
        raise click.Abort


def _say_pinned(server: str, ca: str) -> None:
    compare = "" if _is_loopback(server) else f"; {_COMPARE}"
    print_remark(f"Pinning the cluster's CA, whose fingerprint is {_compute_fingerprint(ca)}{compare}")


def _warn_of_plain(servers: Sequence[str]) -> None:
    if exposed := [server for server in _list_plain(servers) if not _is_loopback(server)]:
        print_remark(
            f"warning: passwords, tokens and secrets travel in clear text to {', '.join(exposed)}: the server offers no"
            " TLS with a cluster's CA. Upgrade the node or remove its `tls: off`; see `hivemind help tls`"
        )
