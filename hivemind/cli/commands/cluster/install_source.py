"""Finds the address from which a new machine downloads Hivemind: the node that the CLI is connected to."""

from urllib.parse import urlsplit

from msgspec import Struct

lazy from hivemind.client._async.requests import AsyncRequests


class InstallSource(Struct, frozen=True):
    """The addresses at which other machines reach a node.

    Attributes:
        url: the URL of its API.
        join: the HOST:PORT of its peer channel.
        public_key_pin: the value for curl's ``--pinnedpubkey``. None if the node does not use TLS or is too old to
            report it.
    """

    url: str
    join: str
    public_key_pin: str | None


async def find_install_source(client: AsyncRequests) -> InstallSource:
    """Return the addresses from which a new machine can download Hivemind and join.

    This uses the node's own address, because the client may be connected through loopback or a proxy. Raises
    ClientError.
    """
    cluster = await client.get("/cluster")
    node, pin = await client.get(f"/nodes/{cluster['node_id']}"), cluster.get("public_key_pin")
    host = f"[{node['address']}]" if ":" in node["address"] else node["address"]
    # An older node without `public_key_pin` may still use TLS, through `--tls auto` or its own certificate.
    scheme = "https" if pin else "http" if "public_key_pin" in cluster else urlsplit(client.server).scheme
    return InstallSource(f"{scheme}://{host}:{node['api_port']}", f"{host}:{node['peer_port']}", pin)
