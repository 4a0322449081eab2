"""A client for Docker's HTTP API, with the interface of aiodocker, for trio and asyncio.

Streams differ from aiodocker's, because nothing may run outside a nursery: `log`, `stats`, `pull`, `events.subscribe`
and `exec.start` return async context managers. Without `async with`, read them to their end or call `aclose()`.

The client negotiates the API version: the newest that both sides know. A fixed version would exclude old engines or new
ones; Docker 29 rejects everything below 1.44.

client        `Docker`, the root of the client, with `docker.system`
containers, images, volumes, networks, events, exec
              the API's resources
connection    sends requests, and negotiates the version
connection_pool  exchanges HTTP messages, and keeps idle connections
network_stream
              the bytes of one connection
streams       streaming responses: JSON documents, log frames and bytes
multiplexed   pure: parses the frames of stdout and stderr, and lines
raw_body      reads chunked bodies faster than h11 does
answers       the API's response documents, and their validation
times         parses the API's times
errors        the client's errors
local_host    finds the engine that is installed on this machine, and its socket
podman_errors maps Podman's error responses to Docker's statuses
"""

from runtime.engine.docker_api.client import Docker
from runtime.engine.docker_api.errors import DockerConnectionError, DockerError

__all__ = ["Docker", "DockerConnectionError", "DockerError"]
