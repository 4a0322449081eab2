"""The Python client of Hivemind's API, which the CLI and the tests use, too.

async with Client("http://10.0.0.1:4483", "http://10.0.0.2:4483", credentials=Token("…")) as client:
    await client.deploy({"name": "web", "image": "nginx", "replicas": 2})
    async for event in client.events(resources=["app/web"]):
        …

`Client` runs under trio and asyncio. `SyncClient` has the same methods as blocking calls:

with SyncClient("http://10.0.0.1:4483") as client:
    client.login("admin", "…")
    for app in client.apps(sort="created_at").items:
        …

With the cluster's CA, a client uses TLS and accepts only the cluster's nodes:

ca = fetch_ca("https://10.0.0.1:4483", fingerprint="l3jv…")  # as `hivemind admin ca --fingerprint` prints it
client = SyncClient("https://10.0.0.1:4483", "https://10.0.0.2:4483", ca=ca)

A failed request is repeated at the next server. Writes carry an Idempotency-Key, so a repeated one takes effect once.

An update replaces a whole spec. To change one setting, change the spec that the cluster has; settings that only a newer
server knows stay as they are:

spec = await client.app_spec("web")  # of a job or a backup schedule: `spec` of `job()` and `backup_schedule()`
await client.update_app({**spec, "image": "nginx:1.27"})

client.py       `Client`; sync_client.py: `SyncClient`
plain.py        a client for short commands, with http_connection.py: its sockets; http_messages.py: their data
_async/         the operations and the transport; _sync/: the same for `SyncClient`, generated from it
models/         the types of the answers
specs.py        what can be deployed or run
credentials.py  tokens and passwords; trust.py: accepted certificates; pinning.py: those of one cluster's nodes
address.py      URLs and their queries; named_paths.py: where they have a namespace
failover.py     whether, where and when a failed request is tried again; pause.py: waits for that
continuity.py   what the clients of one long command share, so that it survives an outage
answers.py      decodes answers; sse.py: Server-Sent Events; multiplexed.py: streams of stdout and stderr
events.py       the events of one server
exec.py         a command in a container (trio only)
errors.py       the errors of all calls
"""

from __future__ import annotations

import importlib
from typing import TYPE_CHECKING, Any

from hivemind.client.credentials import Basic, Credentials, Token
from hivemind.client.errors import ApiError, ClientError, ServerUnreachable, UnexpectedAnswer, UntrustedServer

if TYPE_CHECKING:
    from hivemind.client.answers import Response
    from hivemind.client.client import Client
    from hivemind.client.models import Page
    from hivemind.client.pinning import fetch_ca
    from hivemind.client.sse import ClientEvent
    from hivemind.client.sync_client import SyncClient

__all__ = [
    "ApiError",
    "Basic",
    "Client",
    "ClientError",
    "ClientEvent",
    "Credentials",
    "Page",
    "Response",
    "ServerUnreachable",
    "SyncClient",
    "Token",
    "UnexpectedAnswer",
    "UntrustedServer",
    "fetch_ca",
]

_MODULES = {
    "Client": "client",
    "SyncClient": "sync_client",
    "ClientEvent": "sse",
    "Page": "models",
    "Response": "answers",
    "fetch_ca": "pinning",
}


def __getattr__(name: str) -> Any:
    """Import the client on first use: its HTTP library and models would slow ``hivemind --help`` down."""
    if name not in _MODULES:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    return getattr(importlib.import_module(f"{__name__}.{_MODULES[name]}"), name)
