"""Tests that any malformed engine response yields a value or an EngineError, and never crashes the daemon."""

import copy
import json
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Any
from unittest.mock import patch

import pytest
import trio
from hypothesis import given
from hypothesis import strategies as st

from runtime.engine.base import ContainerSpec
from runtime.engine.docker.engine import DockerEngine
from runtime.engine.docker_api import Docker, connection
from runtime.engine.docker_api.network_stream import NetworkStream
from runtime.engine.errors import EngineBusy, EngineError
from tests.support.scripted_stream import ScriptedStream

_TIME = "2026-01-02T03:04:05.678901234Z"
_CPU = {"cpu_usage": {"total_usage": 5, "percpu_usage": [2, 3]}, "system_cpu_usage": 9, "online_cpus": 2}
_CONTAINER = {
    "Id": "c1",
    "Name": "/web",
    "Created": _TIME,
    "State": {"Status": "running", "StartedAt": _TIME, "FinishedAt": "0001-01-01T00:00:00Z", "ExitCode": 0, "Pid": 7},
    "Config": {"Image": "web:1", "Labels": {"a": "b"}, "ExposedPorts": {"80/tcp": {}}, "StopTimeout": 0},
    "HostConfig": {"NetworkMode": "bridge"},
    "NetworkSettings": {"Networks": {"bridge": {"IPAddress": "172.17.0.2", "GlobalIPv6Address": ""}}},
    "Mounts": [{"Type": "volume", "Name": "v1", "Source": "/v1", "RW": True}],
}
_SUMMARY = {**_CONTAINER, "State": "running"}
_VOLUME = {"Name": "v1", "Driver": "local", "Labels": None, "Mountpoint": "/v1", "CreatedAt": _TIME}
_RESPONSES: dict[str, Any] = {
    "/info": {
        "ServerVersion": "28.5.2",
        "Architecture": "x86_64",
        "NCPU": 2,
        "MemTotal": 1 << 34,
        "ContainersRunning": 1,
        "SystemTime": _TIME,
        "LoggingDriver": "json-file",
    },
    "/containers/json": [_SUMMARY],
    "/containers/create": {"Id": "c1", "Warnings": []},
    "/containers/c1/json": _CONTAINER,
    "/containers/c1/stats": {
        "read": _TIME,
        "cpu_stats": _CPU,
        "precpu_stats": {"cpu_usage": {"total_usage": 0}},
        "memory_stats": {"usage": 100, "limit": (1 << 64) - 1, "stats": {"inactive_file": 10}},
        "networks": {"eth0": {"rx_bytes": 1, "tx_bytes": 2}},
        "blkio_stats": {"io_service_bytes_recursive": [{"op": "Read", "value": 3}]},
    },
    "/containers/c1/exec": {"Id": "e1"},
    "/exec/e1/json": {"Running": False, "ExitCode": 0},
    "/events": {"Action": "die", "Actor": {"ID": "c1", "Attributes": {"exitCode": "3"}}, "timeNano": 5},
    "/images/web:1/json": {
        "Id": "sha256:1",
        "RepoDigests": ["web@sha256:2"],
        "Architecture": "amd64",
        "RootFS": {"Layers": ["x"]},
    },
    "/images/json": [{"Id": "sha256:1", "Created": 5, "Size": 9, "RepoTags": ["web:1"], "RepoDigests": None}],
    "/images/web:1/history": [{"Created": 5, "CreatedBy": "RUN make", "Size": 9}],
    "/images/create": {"status": "Downloading", "id": "l1", "progressDetail": {"current": 1, "total": 2}},
    "/distribution/web:1/json": {
        "Descriptor": {"digest": "sha256:2"},
        "Platforms": [{"architecture": "amd64", "os": "linux"}],
    },
    "/networks/n1": {
        "Id": "n1",
        "Name": "n1",
        "Options": {"com.docker.network.driver.mtu": "1450"},
        "IPAM": {"Config": [{"Subnet": "10.244.0.0/24", "Gateway": "10.244.0.1"}]},
        "Containers": {"c1": {}},
        "Labels": {},
    },
    "/volumes": {"Volumes": [_VOLUME]},
    "/volumes/create": _VOLUME,
    "/volumes/v1": _VOLUME,
}


async def _first_event(engine: DockerEngine) -> object:
    async with engine.events({}) as events:
        return await anext(events)


async def _all_logs(engine: DockerEngine) -> object:
    async with engine.logs("c1") as lines:
        return [each async for each in lines]


_CALLS: dict[str, Callable[[DockerEngine], Awaitable[object]]] = {
    "info": lambda engine: engine.info(),
    "list": lambda engine: engine.list({}),
    "inspect": lambda engine: engine.inspect("c1"),
    "create": lambda engine: engine.create(ContainerSpec(name="web", image="web:1")),
    "stop": lambda engine: engine.stop("c1"),
    "stats": lambda engine: engine.stats("c1"),
    "cpu_time": lambda engine: engine.cpu_time("c1"),
    "events": _first_event,
    "logs": _all_logs,
    "ensure_image": lambda engine: engine.ensure_image("web:1"),
    "look_up": lambda engine: engine.look_up("web:1"),
    "list_images": lambda engine: engine.list_images(),
    "image_layers": lambda engine: engine.image_layers("web:1"),
    "create_volume": lambda engine: engine.create_volume("v1", labels={}),
    "find_network": lambda engine: engine.networks.find("n1"),
    "list_volumes": lambda engine: engine.list_volumes({}),
    "remove_volume": lambda engine: engine.remove_volume("v1"),
}


class _CannedEngine:
    """Replaces the engine's socket. Each request gets the body for its path."""

    def __init__(self, bodies: dict[str, bytes]) -> None:
        self._bodies = bodies
        self.asked: list[str] = []

    async def connect(self, address: object) -> NetworkStream:
        return NetworkStream(ScriptedStream(self._respond))

    def _respond(self, request: bytes) -> list[bytes]:
        path = request.split()[1].partition(b"?")[0].decode().removeprefix("/v1.53")
        self.asked.append(path)
        return [b"HTTP/1.1 200 OK\r\nConnection: close\r\n\r\n", self._bodies.get(path, b"") + b"\n"]


def _call(name: str, bodies: dict[str, bytes]) -> list[str]:
    """The paths that the call requests."""
    answering = _CannedEngine(bodies)

    async def main() -> None:
        with patch.object(connection, "connect", answering.connect):
            engine = DockerEngine(Docker("unix:///docker.sock"))
        try:
            await _CALLS[name](engine)
        finally:
            await engine.aclose()

    trio.run(main)
    return answering.asked


def _list_json_paths(document: Any, place: tuple[Any, ...] = ()) -> list[tuple[Any, ...]]:
    if isinstance(document, list):
        document = dict(enumerate(document))
    members = document.items() if isinstance(document, dict) else ()
    return [place, *(found for key, value in members for found in _list_json_paths(value, (*place, key)))]


_RUBBISH = st.recursive(
    st.none() | st.booleans() | st.integers(-(2**70), 2**70) | st.floats(allow_nan=False) | st.text(max_size=5),
    lambda inner: st.lists(inner, max_size=2) | st.dictionaries(st.text(max_size=3), inner, max_size=2),
    max_leaves=4,
)


def _damaged(draw: st.DrawFn, paths: list[str]) -> dict[str, bytes]:
    """Valid answers, except that for one of `paths`: a member is missing or replaced, or the body is cut or garbled."""
    answers = copy.deepcopy(_RESPONSES)
    path = draw(st.sampled_from(paths))
    *above, last = draw(st.sampled_from([place for place in _list_json_paths(answers[path]) if place] or [(0,)]))
    parent = answers[path]
    for key in above:
        parent = parent[key]
    if draw(st.booleans()):
        del parent[last]
    else:
        parent[last] = draw(_RUBBISH)
    bodies = {each: json.dumps(document).encode() for each, document in answers.items()}
    body = bytearray(bodies[path])
    match draw(st.sampled_from(["whole", "whole", "cut", "flipped", "other"])):
        case "cut":
            del body[draw(st.integers(0, len(body))) :]
        case "flipped":
            body[draw(st.integers(0, len(body) - 1))] = draw(st.integers(0, 255))
        case "other":
            body = bytearray(json.dumps(draw(_RUBBISH)).encode())
    return bodies | {path: bytes(body)}


def test_a_log_line_without_a_timestamp_is_handled() -> None:
    frame = b"\1\0\0\0" + (8).to_bytes(4, "big") + b"no time"
    with pytest.raises(EngineBusy, match="a line of the log: not a time: 'no'"):
        _call("logs", {"/containers/c1/logs": frame})


@pytest.mark.slow
@pytest.mark.parametrize("call", sorted(_CALLS.keys() - {"logs"}))
def test_a_damaged_response_raises_only_engine_errors(call: str) -> None:
    sound = {path: json.dumps(document).encode() for path, document in _RESPONSES.items()}
    paths = [path for path in _call(call, sound) if path in _RESPONSES]

    @given(st.data())
    def check(data: st.DataObject) -> None:
        with suppress(EngineError):
            _call(call, _damaged(data.draw, paths))

    check()
