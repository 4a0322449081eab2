"""Tests the mapping of Docker errors to engine errors."""

import pytest

from runtime.engine.docker.errors import strip_socket_addresses, translate_docker_errors
from runtime.engine.docker_api import DockerError
from runtime.engine.errors import ContainerNotFound, EngineBusy, EngineError, EngineUnavailable, InvalidSpec

WITHOUT_CONTAINERD = (
    'connection error: desc = "transport: Error while dialing dial unix /run/containerd/containerd.sock: connect:'
    ' connection refused": unavailable'
)
"""Docker 20.10's error for a start after kill -9 of containerd."""
WITHOUT_CONTAINERD_28 = (
    'Unavailable: connection error: desc = "transport: Error while dialing: dial unix /run/containerd/containerd.sock:'
    ' connect: connection refused"'
)


@pytest.mark.parametrize(
    ("status", "message", "kind"),
    [
        (500, WITHOUT_CONTAINERD, EngineUnavailable),
        (503, WITHOUT_CONTAINERD_28, EngineUnavailable),
        (500, "something inside", EngineBusy),
        (400, "no command specified", InvalidSpec),
    ],
)
def test_an_engine_without_its_containerd_is_unavailable(status: int, message: str, kind: type[EngineError]) -> None:
    with pytest.raises(kind) as raised, translate_docker_errors({}):
        raise DockerError(status, message)
    assert type(raised.value) is kind


def test_a_container_that_is_being_pruned_counts_as_gone() -> None:
    with pytest.raises(ContainerNotFound), translate_docker_errors({}):
        raise DockerError(409, "container is marked for removal and cannot be started")


def test_all_attempts_to_pull_an_image_fail_for_the_same_reason() -> None:
    where = "dial tcp: lookup registry-1.docker.io on 10.0.0.1:53"
    assert (
        strip_socket_addresses(f"{where}: read udp 10.0.0.2:4258->10.0.0.1:53: i/o timeout") == f"{where}: i/o timeout"
    )
    assert strip_socket_addresses(f"{where}: read udp 10.0.0.2:4->10.0.0.1:53: read: connection refused") == (
        f"{where}: connection refused"
    )


def test_all_attempts_to_look_up_an_image_fail_for_the_same_reason() -> None:
    with pytest.raises(EngineBusy, match=r"^lookup docker\.io: i/o timeout$"), translate_docker_errors({}):
        raise DockerError(500, "lookup docker.io: read udp 10.0.0.2:4258->10.0.0.1:53: i/o timeout")
