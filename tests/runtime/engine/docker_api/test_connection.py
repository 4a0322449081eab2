"""Tests the Docker API client against misbehaving engines, under trio and asyncio."""

import re
import socket
import threading
from collections.abc import Awaitable, Callable, Iterator
from pathlib import Path
from typing import Any

import anyio
import pytest

from runtime.engine.base import ContainerSpec
from runtime.engine.docker.engine import DockerEngine
from runtime.engine.docker_api import Docker, DockerConnectionError, DockerError
from runtime.engine.errors import (
    EngineBusy,
    EngineUnavailable,
    ImageNotFound,
    ImagePullFailed,
    InvalidSpec,
    NameConflict,
    RegistryRefused,
)

_OK = b"HTTP/1.1 200 OK\r\nContent-Type: application/json\r\nConnection: close\r\n"


def make_chunked_response(*chunks: bytes, end: bool = True) -> bytes:
    """A chunked answer. Without `end`, the connection breaks after the chunks."""
    body = b"".join(b"%x\r\n%s\r\n" % (len(chunk), chunk) for chunk in chunks)
    return _OK + b"Transfer-Encoding: chunked\r\n\r\n" + body + (b"0\r\n\r\n" if end else b"")


def make_response(status: bytes, body: bytes) -> bytes:
    return b"HTTP/1.1 %s\r\nConnection: close\r\nContent-Length: %d\r\n\r\n%s" % (status, len(body), body)


class FakeEngine:
    """Answers each connection's one request with the next of `answers`, and closes it.

    The answers say so (`Connection: close`): a client that kept the connection could send its next request into it
    just before it is closed.
    """

    def __init__(self, path: Path) -> None:
        self.url = f"unix://{path}"
        self.answers: list[bytes] = []
        self.requests: list[str] = []
        self._listener = socket.socket(socket.AF_UNIX)
        self._listener.bind(str(path))
        self._listener.listen()
        self._thread = threading.Thread(target=self._serve)
        self._thread.start()

    def _serve(self) -> None:
        while True:
            connection, _ = self._listener.accept()
            with connection:
                request = connection.recv(65536)
                if request == b"stop":
                    return
                length = re.search(rb"(?i)content-length: (\d+)", request)
                while length and len(request.partition(b"\r\n\r\n")[2]) < int(length[1]):
                    request += connection.recv(65536)
                self.requests.append(request.partition(b" HTTP/")[0].decode())
                if self.answers:
                    connection.sendall(self.answers.pop(0))

    def close(self) -> None:
        with socket.socket(socket.AF_UNIX) as knock:
            knock.connect(self._listener.getsockname())
            knock.sendall(b"stop")
        self._thread.join()
        self._listener.close()


@pytest.fixture
def fake(tmp_path: Path) -> Iterator[FakeEngine]:
    engine = FakeEngine(tmp_path / "docker.sock")
    yield engine
    engine.close()


@pytest.fixture(params=["trio", "asyncio"])
def run(request: pytest.FixtureRequest) -> Callable[[Callable[[], Awaitable[Any]]], Any]:
    def runner(function: Callable[[], Awaitable[Any]]) -> Any:
        async def bounded() -> Any:
            with anyio.fail_after(20):
                return await function()

        return anyio.run(bounded, backend=request.param)

    return runner


def test_a_missing_engine_raises_a_connection_error(tmp_path: Path, run: Any) -> None:
    async def main() -> None:
        async with Docker(f"unix://{tmp_path}/none.sock") as docker:
            with pytest.raises(DockerConnectionError, match=r"none\.sock") as failure:
                await docker.version()
            assert failure.value.status == 900
            with pytest.raises(EngineUnavailable):
                await DockerEngine(docker).info()

    run(main)


@pytest.mark.parametrize("host", ["", "nonsense", "ftp://x", "unix://"])
def test_an_invalid_host_is_rejected(host: str) -> None:
    with pytest.raises(ValueError, match="Docker host"):
        Docker(host or "/var/run/docker.sock")


def test_the_newest_common_api_version_is_used(fake: FakeEngine, run: Any) -> None:
    """Docker is upgraded from 20.10 to 29 while the daemon runs, and then to a version newer than this client."""

    def answer(status: bytes, api: bytes, body: bytes) -> bytes:
        return make_response(status + b"\r\nApi-Version: " + api, body)

    fake.answers = [
        answer(b"400 Bad Request", b"1.41", b'{"message":"client version 1.53 is too new"}'),
        answer(b"200 OK", b"1.41", b"{}"),
        answer(b"200 OK", b"1.41", b"{}"),
        answer(b"400 Bad Request", b"1.52", b'{"message":"client version 1.41 is too old"}'),
        answer(b"200 OK", b"1.52", b"{}"),
        answer(b"200 OK", b"2.0", b"{}"),
        answer(b"400 Bad Request", b"2.0", b'{"message":"bad parameter"}'),
    ]

    async def main() -> None:
        async with Docker(fake.url) as docker:
            for _ in range(4):
                await docker.version()
            with pytest.raises(DockerError, match="bad parameter"):
                await docker.version()

    run(main)
    versions = ["1.53", "1.41", "1.41", "1.41", "1.52", "1.52", "1.53"]
    assert fake.requests == [f"GET /v{version}/version" for version in versions]


def test_the_engines_messages_are_kept(fake: FakeEngine, run: Any) -> None:
    fake.answers = [
        make_response(b"409 Conflict", b'{"message":"already there\\n"}'),
        make_response(b"502 Bad", b"<html>"),
    ]

    async def main() -> None:
        async with Docker(fake.url) as docker:
            with pytest.raises(DockerError, match=r"^already there$") as failure:
                await docker.version()
            assert failure.value.status == 409
            with pytest.raises(DockerError, match="<html>"):
                await docker.version()

    run(main)


def test_podmans_500_responses_are_mapped_to_dockers_statuses(fake: FakeEngine, run: Any) -> None:
    refusal = b'{"cause":"that name is already in use","message":"the name web is in use","response":500}'
    fake.answers = [make_response(b"500 Internal Server Error", refusal)]

    async def main() -> None:
        engine = DockerEngine(Docker(fake.url))
        with pytest.raises(NameConflict, match="web is in use"):
            await engine.create(ContainerSpec(name="web", image="web:1"))
        await engine.aclose()

    run(main)


@pytest.mark.slow
def test_podman_container_cpu_usage_is_computed(fake: FakeEngine, run: Any) -> None:
    """Podman's samples include no previous one."""

    def sample(second: int, used_ns: int) -> bytes:
        body = (
            b'{"read":"2026-01-02T03:04:%02dZ","cpu_stats":{"cpu_usage":{"total_usage":%d}},"memory_stats":{"usage":1}}'
        )
        return make_response(b"200 OK\r\nLibpod-Api-Version: 5.4.2", body % (second, used_ns) + b"\n")

    fake.answers = [sample(1, 0), sample(1, 1_000_000_000), sample(3, 2_000_000_000), sample(3, 2_000_000_000)]

    async def main() -> float:
        engine = DockerEngine(Docker(fake.url))
        await engine.cpu_time("c1")
        stats = await engine.stats("c1")
        await engine.aclose()
        return stats.cpu_percent

    assert run(main) == 50.0


def test_a_truncated_response_is_an_error(fake: FakeEngine, run: Any) -> None:
    """The engine dies between the headers and the body of its answer."""
    fake.answers = [_OK + b"Content-Length: 100\r\n\r\n{", b""]

    async def main() -> None:
        async with Docker(fake.url) as docker:
            for _ in range(2):
                with pytest.raises(DockerConnectionError):
                    await docker.version()

    run(main)


def test_events_stream_until_the_connection_breaks(fake: FakeEngine, run: Any) -> None:
    """Events split into pieces are joined. A broken connection and a clean end both raise EngineUnavailable."""
    now = make_response(b"200 OK", b'{"SystemTime":"2026-01-02T03:04:05.678901234Z"}')
    event = (
        b'{"Type":"container","Action":"die","Actor":{"ID":"c1","Attributes":{"exitCode":"3","a":"b"}},"timeNano":5}'
    )
    event += b"\n"
    pieces = (event[:20], event[20:] + event[:7], event[7:])
    fake.answers = [now, make_chunked_response(*pieces, end=False), now, make_chunked_response(*pieces)]

    async def main() -> None:
        engine = DockerEngine(Docker(fake.url))
        for _ in range(2):
            async with engine.events({"a": "b"}) as events:
                for _ in range(2):
                    found = await anext(events)
                    assert (found.engine_id, found.action, found.exit_code) == ("c1", "die", 3)
                    assert found.labels == {"a": "b"}
                with pytest.raises(EngineUnavailable):
                    await anext(events)
        await engine.aclose()

    run(main)


def test_closing_a_stream_early_leaks_no_resources(fake: FakeEngine, run: Any) -> None:
    """Neither a socket nor an async generator is left to the garbage collector; its warnings would fail the test."""
    fake.answers = [make_chunked_response(b'{"n":1}\n{"n":2}\n', b'{"n":3}\n', end=False)]

    async def main() -> None:
        async with Docker(fake.url) as docker, docker.events.subscribe() as events:
            assert await events.get() == {"n": 1}

    run(main)


@pytest.mark.parametrize(
    ("answer", "kind", "words"),
    [
        (make_chunked_response(b'{"error":"manifest unknown: manifest unknown"}\n'), ImageNotFound, "manifest unknown"),
        (make_chunked_response(b'{"errorDetail":{"message":"manifest unknown"}}\n'), ImageNotFound, "manifest unknown"),
        (make_chunked_response(b'{"errorDetail":{"code":500}}\n'), ImagePullFailed, "without a message"),
        (make_response(b"404 Not Found", b'{"message":"pull access denied for x"}'), RegistryRefused, "access denied"),
        *(
            (
                make_response(b"500 Oops", b'{"message":"error from registry: %s"}' % words.encode()),
                RegistryRefused,
                words,
            )
            for words in ("authentication required", "denied", "access forbidden")
        ),
        (make_response(b"401 Unauthorized", b'{"message":"error from registry: log in"}'), RegistryRefused, "log in"),
        (make_response(b"500 Oops", b'{"message":"dial tcp: no route"}'), ImagePullFailed, "no route"),
        (
            make_chunked_response(b'{"status":"Pulling"}\n', b'{"error":"unexpected EOF"}\n'),
            ImagePullFailed,
            "unexpected EOF",
        ),
        (make_response(b"400 Bad", b'{"message":"invalid reference format"}'), InvalidSpec, "invalid reference"),
    ],
)
def test_a_failed_pull_raises_the_matching_error(
    fake: FakeEngine, run: Any, answer: bytes, kind: type[Exception], words: str
) -> None:
    fake.answers = [make_response(b"404 Not Found", b'{"message":"No such image"}'), answer]

    async def main() -> None:
        engine = DockerEngine(Docker(fake.url))
        with pytest.raises(kind, match=words):
            await engine.ensure_image("registry/x:1")
        await engine.aclose()

    run(main)


def test_pull_progress_is_reported(fake: FakeEngine, run: Any) -> None:
    layers = (
        b'{"status":"Downloading","id":"l1","progressDetail":{"current":10,"total":100}}\n'
        b'{"status":"Downloading","id":"l2","progressDetail":{"current":5,"total":50}}\n'
        b'{"status":"Download complete","id":"l1","progressDetail":{}}\n'
    )
    image = make_response(b"200 OK", b'{"Id":"sha256:1","RepoDigests":["x@sha256:2"],"Architecture":"amd64"}')
    fake.answers = [make_response(b"404 No", b'{"message":"No such image"}'), make_chunked_response(layers), image]
    seen: list[tuple[int, int]] = []

    async def main() -> Any:
        engine = DockerEngine(Docker(fake.url))
        ref = await engine.ensure_image(
            "x", on_progress=lambda progress: seen.append((progress.current_bytes, progress.total_bytes))
        )
        await engine.aclose()
        return ref

    assert run(main).digest == "sha256:2"
    assert seen == [(10, 100), (15, 150), (105, 150)]


def test_errors_of_a_busy_engine_are_classified(fake: FakeEngine, run: Any) -> None:
    fake.answers = [make_response(b"500 Oops", b'{"message":"containerd is away"}')]

    async def main() -> None:
        engine = DockerEngine(Docker(fake.url))
        with pytest.raises(EngineBusy, match="containerd is away") as failure:
            await engine.start("c1")
        assert failure.value.temporary
        await engine.aclose()

    run(main)
