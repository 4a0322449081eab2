"""Tests container exits during a Docker restart, when systemd's docker.socket makes requests wait instead of fail."""

import json

import pytest

from runtime.engine.docker.engine import DockerEngine
from runtime.engine.docker_api import Docker
from runtime.engine.errors import EngineUnavailable
from tests.runtime.engine.docker_api.test_connection import fake, make_response

__all__ = ["fake"]
BEFORE, EXIT, AFTER = (f"2026-01-02T03:04:0{second}Z" for second in (1, 2, 3))
EXITED = {
    "Id": "c1",
    "Name": "/web",
    "Config": {"Image": "web"},
    "Created": BEFORE,
    "State": {"Status": "exited", "ExitCode": 0, "FinishedAt": EXIT},
}


def make_json_responses(*documents, status=b"200 OK"):
    return [make_response(status, json.dumps(each).encode()) for each in documents]


@pytest.fixture(params=["inspect", "list"])
def inspect_exited(request, fake):
    """Reads the exited container. The arguments are the engine's further answers."""
    engine = DockerEngine(Docker(fake.url))

    async def read(*documents):
        if request.param == "inspect":
            fake.answers = make_json_responses(EXITED, *documents)
            return await engine.inspect("c1")
        fake.answers = make_json_responses([{"Id": "c1", "State": "exited"}], EXITED, *documents)
        (found,) = await engine.list({})
        return found

    return read


async def test_an_exit_time_is_compared_with_the_start_time_of_the_restarted_engine(inspect_exited):
    assert not (await inspect_exited("OK", {"Id": "b1", "Created": BEFORE})).interrupted
    assert (await inspect_exited("OK", {"Id": "b2", "Created": AFTER})).interrupted


async def test_no_exit_is_reported_by_an_engine_that_takes_no_new_connections(inspect_exited, fake):
    with pytest.raises(EngineUnavailable):
        await inspect_exited()
    assert fake.requests[-1] == "GET /_ping"


@pytest.mark.parametrize(("started", "is_interrupted"), [(BEFORE, False), (AFTER, True)])
async def test_podmans_start_time_is_read_once_per_event_stream(fake, started, is_interrupted):
    """Podman 4 and 5 give their default network a new date after `podman network create`."""
    engine = DockerEngine(Docker(fake.url))
    documents = {"SystemTime": started}, {"Created": started}, {}, EXITED, "OK", {"Created": AFTER}
    fake.answers = make_json_responses(*documents, status=b"200 OK\r\nLibpod-Api-Version: 5.4.2")
    async with engine.events({}):
        assert (await engine.inspect("c1")).interrupted is is_interrupted
