"""Tests the selection of a node's engine."""

from pathlib import Path

import pytest
import structlog.testing

from runtime.engine.errors import EngineUnavailable
from runtime.engine.select import open_engine, select_engine


@pytest.mark.parametrize("kind", ["auto", "process"])
async def test_the_process_engine_is_selected_if_docker_does_not_respond(kind: str, tmp_path: Path) -> None:
    with structlog.testing.capture_logs() as logs:
        engine = await select_engine(
            kind,  # type: ignore[arg-type]
            docker_host=f"unix://{tmp_path}/none.sock",
            data_dir=tmp_path,
            address="127.0.0.1",
        )
    assert engine.name == "process"
    assert logs[-1]["engine"] == "process"
    assert ("none.sock" if kind == "auto" else "asked for") in logs[-1]["why"]


async def test_an_engine_is_opened_even_if_it_does_not_respond(tmp_path: Path) -> None:
    engine = await open_engine(
        "docker", docker_host=f"unix://{tmp_path}/none.sock", data_dir=tmp_path, address="127.0.0.1"
    )
    with pytest.raises(EngineUnavailable, match=r"none\.sock"):
        await engine.ping()
    await engine.aclose()


async def test_required_docker_that_does_not_respond_is_an_error(tmp_path: Path) -> None:
    with pytest.raises(EngineUnavailable, match=r"none\.sock"):
        await select_engine(
            "docker", docker_host=f"unix://{tmp_path}/none.sock", data_dir=tmp_path, address="127.0.0.1"
        )


@pytest.mark.docker
@pytest.mark.parametrize("kind", ["auto", "docker"])
async def test_docker_is_selected_if_it_responds(kind: str, tmp_path: Path, docker_host: str) -> None:
    engine = await select_engine(
        kind,  # type: ignore[arg-type]
        docker_host=docker_host,
        data_dir=tmp_path,
        address="127.0.0.1",
    )
    assert engine.name == "docker"
    await engine.aclose()
