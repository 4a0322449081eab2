"""Serve a BuildKit session: the connection on which BuildKit calls back to its client over gRPC.

BuildKit fetches the build context, secrets and SSH agents through the session. Before Docker 29.6, it also handles a
registry's Bearer challenge only after asking a session for credentials, even for public images.

This session provides no registry credentials. BuildKit's cache is shared by all namespaces and does not record whose
credentials fetched a layer, so private images are pulled through the engine before the build.

Docker's own client, buildx, is not used: Debian 12 does not package it, and it would need the user's archive unpacked
and the secrets stored as files on the node.

Source: BuildKit, session/manager.go, session/grpc.go, and session/auth, filesync, secrets and sshforward.
"""

from collections.abc import Mapping, Sequence
from functools import partial
from urllib.parse import unquote_plus

import anyio.to_thread
from h2.exceptions import ProtocolError
from msgspec import Struct, field

from runtime.engine.docker.build_context_files import ContextFiles
from runtime.engine.docker.file_sync import FileSync
from runtime.engine.docker.grpc_server import (
    NOT_FOUND,
    OK,
    PERMISSION_DENIED,
    UNIMPLEMENTED,
    UNKNOWN,
    CallHandler,
    GrpcServer,
    Metadata,
    Replies,
    Status,
)
from runtime.engine.docker.protobuf import (
    MessageInvalid,
    decode_fields,
    encode_message,
    get_bytes_field,
    get_text_field,
)
from runtime.engine.docker.ssh_agent import PrivateKey, SshAgent
from runtime.engine.docker_api.network_stream import BrokenConnection, NetworkStream
lazy from runtime.engine.docker.session_tunnel import SessionTunnel

DIFF_COPY = "/moby.filesync.v1.FileSync/DiffCopy"
_SERVING = encode_message({1: 1})
"""A HealthCheckResponse. The engine ends a session that fails two checks."""
_CLOSED = "with a base image of the cluster, this engine gets only the images that the Dockerfile names plainly"
_READ_BYTES = 65536


class SessionInputs(Struct, frozen=True, kw_only=True):
    """The files, secrets and SSH keys that a session provides to its build.

    Attributes:
        dockerfile: a tree with the Dockerfile, which need not be part of `context`.
        cache_key: builds with the same key share the engine's copy of the context.
        secrets, ssh_keys: by their IDs in the Dockerfile.
    """

    context: ContextFiles
    dockerfile: ContextFiles
    cache_key: str
    secrets: Mapping[str, bytes] = field(default_factory=dict)
    ssh_keys: Mapping[str, Sequence[PrivateKey]] = field(default_factory=dict)


class BuildSession:
    """The client's end of a session, without network I/O.

    Args:
        inputs: None if the context is uploaded with the request.
        local_only: refuse even anonymous access to registries that ask for tokens. BuildKit then falls back on the
            engine's own image of that name.
    """

    def __init__(self, inputs: SessionInputs | None = None, *, local_only: bool) -> None:
        self.inputs = inputs
        self._local_only = local_only
        self._server = GrpcServer(self._route_grpc_call)

    def handle(self, data: bytes) -> bytes:
        """Process bytes from the engine and return the bytes to send back.

        Blocks while reading the build context. Also raises MessageInvalid and OSError.
        """
        return self._server.handle(data)

    def _route_grpc_call(self, method: bytes, metadata: Metadata) -> CallHandler:
        match method.decode(errors="replace"), self.inputs:
            case "/grpc.health.v1.Health/Check", _:
                return CallHandler([_SERVING, Status(OK)])
            case "/moby.filesync.v1.Auth/Credentials", _ if self._local_only:
                return CallHandler([Status(PERMISSION_DENIED, _CLOSED)])
            case name, SessionInputs() as inputs if name == DIFF_COPY:
                return _send_files(inputs, metadata)
            case "/moby.buildkit.secrets.v1.Secrets/GetSecret", SessionInputs(secrets=secrets):
                return CallHandler(on_message=partial(_send_secret, secrets))
            case "/moby.sshforward.v1.SSH/CheckAgent", SessionInputs(ssh_keys=keys):
                return CallHandler(on_message=partial(_check_ssh_agent_exists, keys))
            case "/moby.sshforward.v1.SSH/ForwardAgent", SessionInputs(ssh_keys=keys):
                name = "".join(_list_metadata_values(metadata, b"buildkit.ssh.id")) or "default"
                return CallHandler(on_message=partial(_forward_to_ssh_agent, SshAgent(keys.get(name, ()))))
        # BuildKit takes this to mean that the client has no credentials, and no secret or agent for a step.
        return CallHandler([Status(UNIMPLEMENTED, "not offered by Hivemind")])


def _send_files(inputs: SessionInputs, metadata: Metadata) -> CallHandler:
    """Return a handler that sends the requested context or Dockerfile directory to BuildKit.

    Exclude patterns are not applied, because the sender of the archive has already applied the ignore file.
    """
    name = "".join(_list_metadata_values(metadata, b"dir-name"))
    files = {"context": inputs.context, "dockerfile": inputs.dockerfile}.get(name)
    if files is None:
        return CallHandler([Status(NOT_FOUND, "the build has no such context")])
    paths = _list_metadata_values(metadata, b"followpaths")
    sync = FileSync(
        files.select(paths) if paths and not _list_metadata_values(metadata, b"include-patterns") else files
    )
    return CallHandler(sync.list_entries(), sync.handle_packet)


def _list_metadata_values(metadata: Metadata, key: bytes) -> list[str]:
    values = [value.decode(errors="surrogateescape") for name, value in metadata if name == key]
    # BuildKit escapes all values of a key if one is not ASCII.
    is_escaped = any(name == key + b"-encoded" for name, _ in metadata)
    return [unquote_plus(value, errors="surrogateescape") for value in values] if is_escaped else values


def _send_secret(secrets: Mapping[str, bytes], request: bytes) -> Replies:
    value = secrets.get(get_text_field(dict(decode_fields(request)), 1))
    return [Status(NOT_FOUND, "not found")] if value is None else [encode_message({1: value}), Status(OK)]


def _check_ssh_agent_exists(keys: Mapping[str, Sequence[PrivateKey]], request: bytes) -> Replies:
    name = get_text_field(dict(decode_fields(request)), 1) or "default"
    return [b"", Status(OK)] if name in keys else [Status(NOT_FOUND, f"build.ssh has no key with the ID {name}")]


def _forward_to_ssh_agent(agent: SshAgent, message: bytes) -> Replies:
    try:
        return [encode_message({1: data}) for data in agent.handle(get_bytes_field(dict(decode_fields(message)), 1))]
    except ValueError as error:
        return [Status(UNKNOWN, str(error))]


async def serve_session(stream: NetworkStream | SessionTunnel, session: BuildSession) -> str:
    """Serve the engine's gRPC calls until the connection ends, and return the reason why it ended."""
    data = b""
    try:
        while True:
            output = await anyio.to_thread.run_sync(session.handle, data)
            await stream.write(output)
            if output and not stream.is_readable:
                data = b""
            elif not (data := await stream.read(_READ_BYTES)):
                return "the engine closed the connection"
    except (BrokenConnection, ProtocolError, MessageInvalid, OSError) as error:
        return str(error) or type(error).__name__
