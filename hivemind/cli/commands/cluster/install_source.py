"""Where a new machine gets the program: at the node that answers the command line."""

from __future__ import annotations

from typing import TYPE_CHECKING
from urllib.parse import urlsplit

from msgspec import Struct

if TYPE_CHECKING:
    from hivemind.client._async.requests import AsyncRequests


class InstallSource(Struct, frozen=True):
    """A node as other machines reach it.

    Attributes:
        url: of its API.
        join: HOST:PORT of its peer channel.
        public_key_pin: for curl's ``--pinnedpubkey``; None if the node speaks no TLS or is too old to say.
    """

    url: str
    join: str
    public_key_pin: str | None


async def find_source(client: AsyncRequests) -> InstallSource:
    """Find where a new machine gets the program.

    Uses the node's own address, because the client's server may be on loopback or a proxy. Raises ClientError.
    """
    cluster = await client.get("/cluster")
    node, pin = await client.get(f"/nodes/{cluster['node_id']}"), cluster.get("public_key_pin")
    host = f"[{node['address']}]" if ":" in node["address"] else node["address"]
    # A node without the field may still speak TLS, by `--tls auto` or with a certificate of its own.
    scheme = "https" if pin else "http" if "public_key_pin" in cluster else urlsplit(client.server).scheme
    return InstallSource(f"{scheme}://{host}:{node['api_port']}", f"{host}:{node['peer_port']}", pin)
