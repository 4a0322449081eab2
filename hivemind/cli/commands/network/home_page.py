"""Smoke-tests a new domain by requesting its home page, since an open port does not prove that it works.

The request is tunnelled through the API to the service, as with ``port-forward``, so it needs neither a DNS record nor
a certificate.
"""

import re
from collections.abc import Mapping
from typing import Any

import trio

from consensus.model.http_route import normalize_domain_to_ascii
from hivemind.cli.connection.session import Session
from hivemind.client.errors import ClientError
from hivemind.client.exec import Ended, open_port
from hivemind.system.exception_groups import first_error
from hivemind.system.interruptible import run_interruptible
from hivemind.terminal.notes_and_exit_codes import print_note, warn

_TIMEOUT_S = 5.0
_STATUS_LINE = re.compile(rb"HTTP/1\.[01] ([0-9]{3})")
_STATUS_BYTES = len("HTTP/1.1 200")


def print_home_page_http_status(session: Session, stack: str, service: str, route: Mapping[str, Any]) -> None:
    """Print the HTTP status of ``/`` for a route that was just added to the service. Errors are printed as warnings."""
    if route.get("redirect") or route.get("path", "/") != "/" or route["domain"].startswith("*"):
        return
    own, place = session.with_namespace(stack), f"/ of {route['domain']}"
    try:
        ports = own.run(lambda client: client.app_spec(service)).get("ports") or ()
        port = _resolve_route_port(route.get("port"), [each for each in ports if each.get("protocol", "tcp") == "tcp"])
        status = None if port is None else run_interruptible(_fetch_home_page_status, own, service, port, route)
    except (ClientError, BaseExceptionGroup) as error:
        if not isinstance(problem := first_error(error), ClientError):
            raise
        # This is not a failure: the domain is already saved, and the user may lack permission to connect.
        print_note(f"note: {place} was not requested: {problem}")
        return
    if status is None:
        print_note(f"note: {service} sent no HTTP/1 response for {place} within {_TIMEOUT_S:g} s")
    elif status < 400:
        print_note(f"{service} responds to {place} with status {status}.")
    else:
        hint = "; it may not allow this host name, as with Django's ALLOWED_HOSTS" * (status in (400, 403, 421))
        warn(f"{service} responds to {place} with status {status}{hint}; see `hivemind logs {service} -n {stack}`")


def _resolve_route_port(wanted: int | str | None, ports: list[Mapping[str, Any]]) -> int | None:
    """Resolve a route's port to a number. It may be given as a name, or omitted if the app has only one port."""
    if isinstance(wanted, int):
        return wanted
    return next((each["container_port"] for each in ports if wanted in (None, each.get("name"))), None)


async def _fetch_home_page_status(session: Session, service: str, port: int, route: Mapping[str, Any]) -> int | None:
    """Request ``/`` and return the HTTP status, or None if no valid response arrives in time.

    Raises ClientError, possibly inside an exception group.
    """
    scheme, link, head = "http" if route.get("tls") == "off" else "https", session.link, b""
    lines = ("GET / HTTP/1.1", f"Host: {normalize_domain_to_ascii(route['domain'])}", f"X-Forwarded-Proto: {scheme}")
    with trio.move_on_after(_TIMEOUT_S):
        opened = open_port(link.servers, session.credentials, service, port, namespace=session.namespace, ca=link.ca)
        async with opened as remote:
            await remote.send("\r\n".join((*lines, "User-Agent: hivemind", "Connection: close", "", "")).encode())
            while len(head) < _STATUS_BYTES and not isinstance(message := await remote.receive(), Ended):
                head += message.data
    found = _STATUS_LINE.match(head)
    return None if found is None else int(found[1])
