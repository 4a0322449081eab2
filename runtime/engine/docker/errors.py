"""Translate Docker client errors into those of `runtime.engine.errors`, by HTTP status and message."""

import re
from collections.abc import Iterator, Mapping
from contextlib import contextmanager

from runtime.engine.docker_api import DockerConnectionError, DockerError
from runtime.engine.errors import (
    ContainerNotFound,
    ContainerNotRunning,
    ContainerPaused,
    EngineBusy,
    EngineError,
    EngineUnavailable,
    ImageNotFound,
    InvalidSpec,
    NameConflict,
    NoSuchFile,
    PathNotFound,
    RegistryRefused,
    VolumeInUse,
    VolumeNotFound,
)

_UNMOUNTABLE = re.compile(r"failed to mount local volume: .*: no such device$")
"""Matches the error ENODEV of mount(2). The engine responds with status 500, but a retry cannot succeed."""

_WITHOUT_CONTAINERD = re.compile(r"containerd\.sock.*: unavailable$|Unavailable: connection error: .*containerd\.sock")
"""Matches the error of a Docker engine that cannot start any container until its containerd is back."""

_REFUSED = re.compile(r"volume options size .* not supported|extraction point is not a directory")
"""Matches errors for which Podman and Docker respond with status 500, although a retry cannot succeed."""
_BEING_REMOVED = re.compile(r"container is marked for removal")
"""Matches the error of a start during a prune. The engine responds with status 409, and with 404 a moment later."""
_PAUSED = re.compile(r"[Cc]ontainer ([0-9a-f]{12})[0-9a-f]* is paused")
_NO_NETWORK = re.compile(r"network [0-9a-f]{64} not found")
_NO_PATH = re.compile(r"bind source path does not exist: (\S.*)$")
_SOCKET = re.compile(r"(?:read|write) (?:udp|tcp) \S+->\S+: (?:(?:read|write): )?")

Errors = Mapping[int, type[EngineError]]
CONTAINER_ERRORS: Errors = {404: ContainerNotFound}
LOG_ERRORS: Errors = {404: ContainerNotFound, 409: ContainerNotFound}
"""The errors of log requests, by HTTP status. 409 means that the container is being removed."""
RUNNING_ERRORS: Errors = {404: ContainerNotFound, 409: ContainerNotRunning}
FILE_ERRORS: Errors = {403: InvalidSpec, 404: NoSuchFile}
"""The errors of file requests, by HTTP status. 403 means that the container's files are read-only."""
CREATE_ERRORS: Errors = {404: ImageNotFound, 409: NameConflict}
REGISTRY_ERRORS: Errors = {401: RegistryRefused, 403: RegistryRefused, 404: ImageNotFound}
VOLUME_ERRORS: Errors = {404: VolumeNotFound, 409: VolumeInUse}


def strip_socket_addresses(message: str) -> str:
    """Strip a failed connection's socket addresses from `message`, so that every retry reports the same reason."""
    return _SOCKET.sub("", message)


def is_network_gone(error: DockerError) -> bool:
    """Return whether a container could not start because the network that it last ran on was removed."""
    return _NO_NETWORK.search(error.message) is not None


@contextmanager
def translate_docker_errors(errors: Errors) -> Iterator[None]:
    """Translate a DockerError raised inside. `errors` maps statuses to error classes; the engine's message is kept."""
    try:
        yield
    except DockerConnectionError as error:
        raise EngineUnavailable(error.message) from error
    except DockerError as error:
        kind = errors.get(error.status)
        if _UNMOUNTABLE.search(error.message):
            raise InvalidSpec(f"{error.message}: the kernel of the engine's machine has no such file system") from error
        if (missing := _NO_PATH.search(error.message)) is not None:
            raise PathNotFound(missing[1]) from error
        if _WITHOUT_CONTAINERD.search(error.message):
            raise EngineUnavailable(error.message) from error
        if _BEING_REMOVED.search(error.message):
            raise ContainerNotFound(error.message) from error
        if _REFUSED.search(error.message):
            raise InvalidSpec(error.message) from error
        if kind is ContainerNotRunning and (paused := _PAUSED.search(error.message)) is not None:
            advice = f"`docker unpause {paused[1]}` on its node resumes it"
            raise ContainerPaused(f"the container was paused with `docker pause`; {advice}") from error
        if kind is None:
            kind = InvalidSpec if error.status == 400 else EngineBusy if error.status >= 500 else EngineError
        raise kind(strip_socket_addresses(error.message)) from error
