"""Tests both BuildKit session transports, with a real engine behind a proxy that refuses one or both."""

import hashlib
import io
import re
import secrets
import tarfile
from contextlib import aclosing, asynccontextmanager, suppress
from types import SimpleNamespace

import anyio
import pytest
import trio
from h2.config import H2Configuration
from h2.connection import H2Connection

from runtime.builds.buildkit_session_inputs import open_session_inputs
from runtime.builds.context_staging import StagedContext
from runtime.engine.docker.build_step_cgroups import StepLimits
from runtime.engine.docker.builds import BuildFailed, DockerBuilds
from runtime.engine.docker.session_tunnel import SessionTunnel
from runtime.engine.docker_api import Docker
from runtime.engine.docker_api.connection import EngineConnection
from runtime.engine.docker_api.network_stream import BrokenConnection, NetworkStream
from runtime.engine.image_build import BuildCredentials, BuildOptions, BuildRequest
from tests.compared.build_forms import FILES
from tests.support.images import BUSYBOX_IMAGE

GRPC, SESSION = "gRPC", "/session"
_REQUESTS = {GRPC: re.compile(rb"PRI \* HTTP/2"), SESSION: re.compile(rb"POST \S*/session ")}
_NOT_FOUND = b"HTTP/1.1 404 Not Found\r\nConnection: close\r\nContent-Length: 7\r\n\r\nrefused"
_SINCE_NATIVE_GRPC = (1, 53)
_DOCKERFILE = f"""\
FROM {BUSYBOX_IMAGE}
COPY large /
COPY --from=lib word /
RUN --mount=type=secret,id=token --mount=type=ssh,required \\
    test -S $SSH_AUTH_SOCK && echo got $(cat /run/secrets/token) $(cat /word) $(md5sum </large)
"""


@asynccontextmanager
async def serve_proxy(docker_host, path, refused):
    """Yield the address of a proxy of the engine, and the list of the session requests that it has passed on.

    An engine before 29.2 serves BuildKit's gRPC API only after `POST /grpc`. The proxy adds that request, so that such
    an engine behaves like a later one.
    """
    passed, engine = [], EngineConnection(docker_host)

    async def forward(source, target, *, checks):
        while data := await source.read(65536):
            kind = next((kind for kind, start in _REQUESTS.items() if checks and start.match(data)), None)
            if kind in refused:
                await source.write(_NOT_FOUND)
                break
            passed.extend([kind] if kind else [])
            await target.write(data)
        await target.write_eof()

    async def serve(connection):
        client = NetworkStream(connection)
        async with aclosing(client):
            client.unread(first := await client.read(65536))
            if _REQUESTS[GRPC].match(first) and GRPC not in refused and engine.api < _SINCE_NATIVE_GRPC:
                _, upstream = await engine.upgrade("/grpc", headers={"Upgrade": "h2c"})
            else:
                upstream, _ = await engine.connect_for_http2("", "")

            async def run(source, target):
                with suppress(BrokenConnection):
                    await forward(source, target, checks=source is client)

            try:
                async with trio.open_nursery() as directions:
                    directions.start_soon(run, client, upstream)
                    directions.start_soon(run, upstream, client)
            finally:
                await upstream.aclose()

    try:
        await engine.request("GET", "/_ping")
        async with await anyio.create_unix_listener(path) as listener, anyio.create_task_group() as tasks:
            tasks.start_soon(listener.serve, serve)
            yield f"unix://{path}", passed
            tasks.cancel_scope.cancel()
    finally:
        await engine.aclose()


def pack(files):
    archive = io.BytesIO()
    with tarfile.open(fileobj=archive, mode="w") as tar:
        for name, data in files.items():
            entry = tarfile.TarInfo(name)
            entry.size = len(data)
            tar.addfile(entry, io.BytesIO(data))
    return archive.getvalue()


async def build_with_all_inputs(docker_host, folder, large, log):
    """Build with a secret, an SSH key and an additional directory."""
    name, limits = f"session-{secrets.token_hex(4)}:1", StepLimits(cpu_cores=1, memory_bytes=256 << 20)
    credentials = BuildCredentials(secrets={"token": b"secret"}, ssh_keys={"default": [FILES["id_ed25519"].encode()]})
    options = BuildOptions(contexts=["lib"])
    request = BuildRequest(namespace="default", images=[name], options=options, credentials=credentials)
    archives = pack({"Dockerfile": _DOCKERFILE.encode(), "large": large}) + pack({"word": b"shared"})
    (folder / "context").write_bytes(archives)

    async def show(line):
        log.append(line)

    async with Docker(docker_host) as docker:
        await docker.system.ping()
        engine = DockerBuilds(docker)

        async def build(inputs, options, name):
            await engine.build(None, options, name, limits, show, inputs=inputs)

        with (folder / "context").open("rb") as file:
            async with open_session_inputs(engine, request, StagedContext(file), "127.0.0.1:1", build) as inputs:
                await build(inputs, options, name)
        await engine.untag(name)


@pytest.mark.docker
@pytest.mark.parametrize(
    ("refused", "used"), [([SESSION], GRPC), ([GRPC], SESSION)], ids=["without-session", "without-http2"]
)
async def test_secrets_keys_and_directories_arrive_over_either_transport(docker_host, tmp_path, refused, used):
    # Several times the flow control windows of both connections.
    large, log = secrets.token_bytes(8 << 20), []
    async with serve_proxy(docker_host, tmp_path / "proxy", refused) as (proxy, passed):
        await build_with_all_inputs(proxy, tmp_path, large, log)
    assert f"got secret shared {hashlib.md5(large).hexdigest()}" in "\n".join(log)
    assert passed == [used, used]


@pytest.mark.docker
async def test_a_build_without_any_session_fails_with_both_reasons(docker_host, tmp_path):
    log = []
    async with serve_proxy(docker_host, tmp_path / "proxy", [GRPC, SESSION]) as (proxy, _):
        with pytest.raises(BuildFailed, match=r"must allow gRPC over HTTP/2 .* or POST /session"):
            await build_with_all_inputs(proxy, tmp_path, b"", log)
    assert log[0].endswith("gRPC over HTTP/2: only HTTP/1.1 is supported; POST /session: refused")


def _respond(*headers):
    return lambda server: server.send_headers(1, headers, end_stream=True)


@pytest.mark.parametrize(
    ("respond", "reason"),
    [
        (_respond((":status", "403")), "status 403"),
        (_respond((":status", "200"), ("grpc-status", "12"), ("grpc-message", "no%20service")), "no service"),
        (_respond((":status", "200"), ("grpc-status", "7")), "the call ended with gRPC status 7"),
        (lambda server: server.reset_stream(1), "the engine ended the call"),
        (lambda server: server.close_connection(), "the engine ended the call"),
        (lambda server: None, "no response within 30 s"),
    ],
)
async def test_a_call_that_buildkit_does_not_accept_is_not_used(autojump_clock, respond, reason):
    server = H2Connection(H2Configuration(client_side=False))
    server.initiate_connection()

    async def send(data):

        if not server.highest_inbound_stream_id:
            server.receive_data(data)
            respond(server)

    async def receive(max_bytes):
        return server.data_to_send() or await trio.sleep_forever()

    tunnel = SessionTunnel(NetworkStream(SimpleNamespace(send=send, receive=receive)))
    with pytest.raises(BrokenConnection, match=reason):
        await tunnel.start([(":method", "POST"), (":scheme", "http"), (":authority", "docker"), (":path", "/a")])
