"""The container endpoints of Docker's API, available as `docker.containers`."""

import builtins
from collections.abc import AsyncIterator, Mapping, Sequence
from typing import Any
from urllib.parse import quote

from runtime.engine.docker_api.connection import RESPONSE_TIMEOUT_S, EngineConnection
from runtime.engine.docker_api.errors import DockerError
from runtime.engine.docker_api.exec import Exec, Stream
from runtime.engine.docker_api.multiplexed import Message
from runtime.engine.docker_api.responses import CreateResponse, decoded
from runtime.engine.docker_api.streams import ResponseStream, frame_stream, json_stream, raw_stream


class DockerContainers:
    """The engine's containers."""

    def __init__(self, connection: EngineConnection) -> None:
        self._connection = connection

    async def list(self, **params: Any) -> builtins.list[DockerContainer]:
        """List containers. `params` may have `all`, `limit`, `size` and `filters`.

        Calls GET /containers/json.
        """
        answer = await self._connection.json(builtins.list[dict[str, Any]], "GET", "/containers/json", params=params)
        return [DockerContainer(self._connection, decoded(CreateResponse, summary).id, summary) for summary in answer]

    async def create(self, config: Mapping[str, Any], *, name: str | None = None) -> DockerContainer:
        """Create a container without starting it.

        Calls POST /containers/create.
        """
        answer = await self._connection.json(
            CreateResponse, "POST", "/containers/create", params={"name": name}, json=dict(config)
        )
        return DockerContainer(self._connection, answer.id)

    async def run(self, config: Mapping[str, Any], *, name: str | None = None) -> DockerContainer:
        """Create and start a container; the image must be present.

        Calls POST /containers/create and POST /containers/{id}/start.
        """
        container = await self.create(config, name=name)
        await container.start()
        return container

    async def create_or_replace(self, name: str, config: Mapping[str, Any]) -> DockerContainer:
        """Create a container, replacing any with this name.

        Calls DELETE /containers/{id} and POST /containers/create.
        """
        try:
            await self.container(name).delete(force=True)
        except DockerError as error:
            if error.status != 404:
                raise
        return await self.create(config, name=name)

    async def get(self, container_id: str) -> DockerContainer:
        """Fetch an existing container by id or name.

        Calls GET /containers/{id}/json.
        """
        answer = await self.container(container_id).show()
        return DockerContainer(self._connection, decoded(CreateResponse, answer).id, answer)

    def container(self, container_id: str) -> DockerContainer:
        """Return a handle for a container id or name, without contacting the engine."""
        return DockerContainer(self._connection, container_id)


class DockerContainer:
    """A handle for one container. `attrs` holds the JSON details that the engine last sent for it."""

    def __init__(self, connection: EngineConnection, id_: str, attrs: Mapping[str, Any] | None = None) -> None:
        self._connection = connection
        self.id = id_
        self.attrs: Mapping[str, Any] = attrs or {}
        self._path = f"/containers/{quote(id_, safe='')}"

    def __getitem__(self, key: str) -> Any:
        return self.attrs[key]

    async def show(self, **params: Any) -> dict[str, Any]:
        """Return all details of the container.

        Calls GET /containers/{id}/json.
        """
        answer = await self._connection.json(dict[str, Any], "GET", f"{self._path}/json", params=params)
        self.attrs = answer
        return answer

    async def start(self) -> None:
        """Start the container; does nothing if it runs.

        Calls POST /containers/{id}/start.
        """
        await self._connection.request("POST", f"{self._path}/start")

    async def stop(self, *, t: int | None = None, signal: str | None = None) -> None:
        """Send a signal, kill after `t` seconds, and return once the container exited.

        Calls POST /containers/{id}/stop.
        """
        await self._connection.request(
            "POST",
            f"{self._path}/stop",
            params={"t": t, "signal": signal},
            timeout_s=None if t is None or t < 0 else t + RESPONSE_TIMEOUT_S,
        )

    async def restart(self, *, t: int | None = None) -> None:
        """Stop the container, killing it after `t` seconds, and start it again.

        Calls POST /containers/{id}/restart.
        """
        await self._connection.request("POST", f"{self._path}/restart", params={"t": t}, timeout_s=None)

    async def kill(self, *, signal: str | int | None = None) -> None:
        """Send a signal.

        Calls POST /containers/{id}/kill.
        """
        await self._connection.request("POST", f"{self._path}/kill", params={"signal": signal})

    async def top(self) -> dict[str, Any]:
        """List the container's processes, as the rows of the result's `Processes`.

        Calls GET /containers/{id}/top.
        """
        return await self._connection.json(dict[str, Any], "GET", f"{self._path}/top")

    async def wait(self, *, condition: str | None = None) -> dict[str, Any]:
        """Wait for the container to exit. The result's `StatusCode` is the exit code.

        Calls POST /containers/{id}/wait.
        """
        return await self._connection.json(
            dict[str, Any], "POST", f"{self._path}/wait", params={"condition": condition}, timeout_s=None
        )

    async def update(self, settings: Mapping[str, Any]) -> None:
        """Change the limits or the restart policy.

        Calls POST /containers/{id}/update.
        """
        await self._connection.request("POST", f"{self._path}/update", json=dict(settings))

    async def rename(self, newname: str) -> None:
        """Rename the container.

        Calls POST /containers/{id}/rename.
        """
        await self._connection.request("POST", f"{self._path}/rename", params={"name": newname})

    async def delete(self, *, force: bool = False, v: bool = False, link: bool = False) -> None:
        """Remove the container; `force` kills it first, `v` also removes anonymous volumes.

        Calls DELETE /containers/{id}.
        """
        await self._connection.request("DELETE", self._path, params={"force": force, "v": v, "link": link})

    async def resize(self, *, h: int, w: int) -> None:
        """Set the size of the container's tty.

        Calls POST /containers/{id}/resize.
        """
        await self._connection.request("POST", f"{self._path}/resize", params={"h": h, "w": w})

    def log(
        self,
        *,
        stdout: bool = True,
        stderr: bool = True,
        follow: bool = False,
        tty: bool = False,
        **params: Any,
    ) -> ResponseStream[Message]:
        """Stream the container's log, with one message for each line or chunk of a long line.

        `params` may have `tail`, `since`, `until` and `timestamps`. `tty` must match how the container was created,
        because the response is framed only without a tty.
        GET /containers/{id}/logs
        """
        sent = {"stdout": stdout, "stderr": stderr, "follow": follow, **params}
        stream = raw_stream if tty else frame_stream
        return stream(lambda: self._connection.open("GET", f"{self._path}/logs", params=sent), raw=True)

    def stats(self, *, stream: bool = True, one_shot: bool = False) -> ResponseStream[dict[str, Any]]:
        """Stream the container's statistics, one sample per second, or a single sample if `stream` is false.

        `one_shot` omits the previous sample that is otherwise included for comparison, which saves a second.
        GET /containers/{id}/stats
        """
        params = {"stream": stream, "one-shot": one_shot}
        return json_stream(lambda: self._connection.open("GET", f"{self._path}/stats", params=params))

    def attach(
        self,
        *,
        stdin: bool = False,
        stdout: bool = False,
        stderr: bool = False,
        logs: bool = False,
        tty: bool = False,
    ) -> Stream:
        """Attach to the container's streams; `logs` first replays its output so far.

        Calls POST /containers/{id}/attach.
        """
        params = {"stdin": stdin, "stdout": stdout, "stderr": stderr, "logs": logs, "stream": True}
        return Stream(lambda: self._connection.upgrade(f"{self._path}/attach", params=params), tty=tty)

    async def exec(
        self,
        cmd: Sequence[str],
        *,
        stdout: bool = True,
        stderr: bool = True,
        stdin: bool = False,
        tty: bool = False,
        privileged: bool = False,
        user: str = "",
        environment: Mapping[str, str] | None = None,
        workdir: str | None = None,
    ) -> Exec:
        """Prepare a command in the container; `start()` runs it.

        Calls POST /containers/{id}/exec.
        """
        body: dict[str, Any] = {
            "Cmd": builtins.list(cmd),
            "AttachStdin": stdin,
            "AttachStdout": stdout,
            "AttachStderr": stderr,
            "Tty": tty,
            "Privileged": privileged,
            "User": user,
            "Env": [f"{name}={value}" for name, value in (environment or {}).items()],
        }
        if workdir:
            body["WorkingDir"] = workdir
        answer = await self._connection.json(CreateResponse, "POST", f"{self._path}/exec", json=body)
        return Exec(self._connection, answer.id, tty=tty)

    def changes(self) -> ResponseStream[Message]:
        """Stream the paths that differ from the image, as JSON bytes in `.data`.

        Calls GET /containers/{id}/changes.
        """
        return raw_stream(lambda: self._connection.open("GET", f"{self._path}/changes"))

    def get_archive(self, path: str) -> ResponseStream[Message]:
        """Stream a file or directory as a tar archive, with the bytes in `.data`.

        Calls GET /containers/{id}/archive.
        """
        params = {"path": path}
        return raw_stream(lambda: self._connection.open("GET", f"{self._path}/archive", params=params))

    async def put_archive(self, path: str, data: bytes | AsyncIterator[bytes]) -> None:
        """Unpack a tar archive into a directory of the container.

        Calls PUT /containers/{id}/archive.
        """
        await self._connection.request(
            "PUT", f"{self._path}/archive", params={"path": path}, content=data, timeout_s=None
        )
