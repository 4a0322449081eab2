"""A client for Docker's HTTP API, with the interface of aiodocker, for trio and asyncio.

Streams differ from aiodocker's, because nothing may run outside a nursery: `log`, `stats`, `pull`, `events.subscribe`
and `exec.start` return async context managers. Without `async with`, read them to their end or call `aclose()`.

The client negotiates the newest API version that both sides support. A fixed version would exclude either old or new
engines; Docker 29 rejects everything below 1.44.

client           `Docker`, the client's entry point, with `docker.system`
containers, images, volumes, networks, events, exec
                 the API's resources
connection       sends requests, and negotiates the version
connection_pool  exchanges HTTP messages, and keeps idle connections
network_stream   the raw byte stream of one connection
streams          streaming responses: JSON documents, log frames and bytes
multiplexed      parses the frames of stdout and stderr, and splits them into lines
chunked_body     reads chunked bodies faster than h11 does
responses        the types of the API's responses, and their validation
timestamps       parses the API's timestamps
errors           the client's errors
local_engine     finds the engine that is installed on this machine, and its socket
podman_errors    maps Podman's error responses to Docker's statuses
"""

from runtime.engine.docker_api.client import Docker
from runtime.engine.docker_api.errors import DockerConnectionError, DockerError

__all__ = ["Docker", "DockerConnectionError", "DockerError"]
