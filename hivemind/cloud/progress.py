"""Runs on a new machine: tells a node how the installation goes, and learns which address to advertise.

The user data contains this module, since the machine has only Python's standard library.

    python3 progress.py SERVER started            prints the address to advertise; nothing for that of the default route
    python3 progress.py SERVER failed LOG         reports the end of the installer's output
    python3 progress.py SERVER installed

It exits with 1 if the node cannot answer now. A keyed hash proves the join token in HIVEMIND_JOIN_TOKEN, which is never
sent. So the node's certificate need not be checked, and the answer is only ever used as an address.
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


def report(server: str, token: str, stage: str, text: str = "") -> tuple[str, str]:
    """Return this machine's end of the connection, and the address from which the node saw it come.

    The second is "" if the node does not tell it, as earlier versions do not. Raises OSError, HTTPException.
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


def choose_address(*, own: str, seen: str, default: str) -> str:
    """Return the address at which the cluster reaches this machine; "" if the daemon finds it by itself.

    Args:
        own, seen: as `report` returns them.
        default: this machine's address on its default route.
    """
    try:
        # AWS, Azure and Google translate a public address to the machine's private one. A private `seen` that differs
        # from `own` belongs to a router before the node.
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
        own, seen = report(server, os.environ["HIVEMIND_JOIN_TOKEN"], stage, " ".join(lines[-_LINES:])[-_CHARACTERS:])
    except (OSError, http.client.HTTPException) as error:
        sys.exit(f"{server} does not respond: {error}")
    if stage == "started":
        print(choose_address(own=own, seen=seen, default=_find_default_address()))


if __name__ == "__main__":
    main(*sys.argv[1:])
