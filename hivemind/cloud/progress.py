"""A script with which a new cloud machine reports install progress and finds the address to advertise.

It is embedded in the machine's user data, and uses only the standard library, because nothing else is installed yet.

    python3 progress.py SERVER started            prints the address to advertise, unless it is the default one
    python3 progress.py SERVER failed LOG         reports the last lines of the installer's output python3 progress.py
    SERVER installed

It exits with status 1 if the node is unavailable. The node's TLS certificate need not be verified, for two reasons. The
join token in HIVEMIND_JOIN_TOKEN is never sent, only an HMAC that proves its possession. And the response is only ever
used as an address.
"""

from __future__ import annotations

import hashlib
import hmac
import http.client
import ipaddress
import os
import socket
import ssl
import sys
import urllib.parse
from pathlib import Path

_TIMEOUT_S = 20.0
_LINES, _CHARACTERS = 4, 600


def report_install_stage(server: str, token: str, stage: str, text: str = "") -> tuple[str, str]:
    """Report an installation stage to a node, and return this machine's address as each side sees it.

    The result is the local address of the connection, and the source address that the node saw. The second is "" if the
    node is too old to return it. Raises OSError or HTTPException.
    """
    key = hashlib.sha256(token.rpartition(".")[2].encode()).hexdigest()
    proof = hmac.new(key.encode(), f"hivemind progress 1 {stage} {text}".encode(), "sha256").hexdigest()
    url = urllib.parse.urlsplit(server)
    connection = http.client.HTTPConnection(url.netloc, timeout=_TIMEOUT_S)
    if url.scheme == "https":
        connection = http.client.HTTPSConnection(
            url.netloc, timeout=_TIMEOUT_S, context=ssl._create_unverified_context()
        )
    try:
        connection.connect()
        own = connection.sock.getsockname()[0]
        query = urllib.parse.urlencode({"stage": stage, "text": text, "proof": proof})
        connection.request("POST", f"/install/progress?{query}")
        answer = connection.getresponse()
        if answer.status == 429 or answer.status >= 500:
            raise OSError(f"it responded with {answer.status}")
        return own, answer.read(100).decode(errors="replace").strip() if answer.status == 200 else ""
    finally:
        connection.close()


def choose_advertise_address(*, own: str, seen: str, default: str) -> str:
    """Return the address at which the cluster can reach this machine, or "" if the daemon's default is right.

    Args:
        own, seen: the two addresses that `report_install_stage` returns.
        default: this machine's address on its default route.
    """
    try:
        # AWS, Azure and Google use NAT between a machine's public and private address. If `seen` is private and differs
        # from `own`, it belongs to a router in front of the node.
        is_translated = ipaddress.ip_address(seen).is_global and not ipaddress.ip_address(own).is_global
    except ValueError:
        is_translated = False
    address = seen if is_translated else own
    return "" if address == default else address


def _find_default_address() -> str:
    """Return the address that the daemon would advertise; "" without a default route. No packet is sent."""
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
        return "" if probe.connect_ex(("192.0.2.1", 9)) else str(probe.getsockname()[0])


def main(server: str, stage: str, log: str = "") -> None:
    lines = Path(log).read_text(errors="replace").strip().splitlines() if log else []
    try:
        own, seen = report_install_stage(
            server, os.environ["HIVEMIND_JOIN_TOKEN"], stage, " ".join(lines[-_LINES:])[-_CHARACTERS:]
        )
    except (OSError, http.client.HTTPException) as error:
        sys.exit(f"{server} does not respond: {error}")
    if stage == "started":
        print(choose_advertise_address(own=own, seen=seen, default=_find_default_address()))


if __name__ == "__main__":
    main(*sys.argv[1:])
