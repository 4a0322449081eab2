"""The Python client for Hivemind's API. The CLI and the tests use it too.

async with Client("http://10.0.0.1:4483", "http://10.0.0.2:4483", credentials=Token("…")) as client:
    await client.deploy({"name": "web", "image": "nginx", "replicas": 2})
    async for event in client.events(resources=["app/web"]):
        …

`Client` runs under trio and asyncio. `SyncClient` has the same methods as blocking calls:

with SyncClient("http://10.0.0.1:4483") as client:
    client.login("admin", "…")
    for app in client.apps(sort="created_at").items:
        …

Given the cluster's CA, a client uses TLS and accepts only the cluster's nodes:

ca = fetch_ca("https://10.0.0.1:4483", fingerprint="l3jv…")  # as `hivemind admin ca --fingerprint` prints it
client = SyncClient("https://10.0.0.1:4483", "https://10.0.0.2:4483", ca=ca)

A failed request is retried on the next server. Writes carry an Idempotency-Key, so a retry takes effect only once.

An update replaces the whole spec. To change one setting, fetch the current spec and modify it. This preserves settings
that only a newer server knows:

spec = await client.app_spec("web")  # for a job or a backup schedule: `spec` of `job()` and `backup_schedule()`
await client.update_app({**spec, "image": "nginx:1.30"})

client.py       `Client`; sync_client.py: `SyncClient`
plain.py        a lightweight client for short commands; http_connection.py, http_messages.py: its HTTP/1.1 code
_async/         the API methods and the transport; _sync/: the blocking version, generated from _async/
models/         the response types
specs.py        the types accepted as app and job specs
credentials.py  tokens and passwords; trust.py: trusted certificates; pinning.py: pinning a cluster's CA
address.py      builds request URLs; named_paths.py: the paths that take a namespace
failover.py     the retry and failover policy; pause.py: sleeping between retries
continuity.py   state shared by the clients of one long command, so that it survives an outage
answers.py      decodes responses; sse.py: Server-Sent Events; multiplexed.py: stdout and stderr streams
events.py       streams the events of one server
exec.py         runs a command in a container (trio only)
errors.py       the client's exceptions; error_text.py: recognises the errors that have no code of their own
"""

from hivemind.client.credentials import Basic, Credentials, Token
from hivemind.client.errors import ApiError, ClientError, ServerUnreachable, UnexpectedAnswer, UntrustedServer
lazy from hivemind.client.answers import Response
lazy from hivemind.client.client import Client
lazy from hivemind.client.models import Page
lazy from hivemind.client.pinning import fetch_ca
lazy from hivemind.client.sse import ClientEvent
lazy from hivemind.client.sync_client import SyncClient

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
