"""Engines under test.

The Docker engine is at $HIVEMIND_TEST_DOCKER_HOST, which scripts/test --full sets; no other engine is ever touched.
"""

import importlib.util
import random
from collections.abc import AsyncIterator, Callable
from pathlib import Path
from types import ModuleType

import pytest
from msgspec import Struct

from runtime.engine.base import ContainerSpec, Engine
from runtime.engine.docker.engine import DockerEngine
from runtime.engine.docker_api import Docker
from runtime.engine.process.engine import ProcessEngine

_SUPPORT = Path(__file__).parents[2] / "support"


def _load_support(name: str) -> ModuleType:
    spec = importlib.util.spec_from_file_location(f"tests_support_{name}", _SUPPORT / f"{name}.py")
    assert spec is not None
    assert spec.loader is not None
    module = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
    return module


@pytest.fixture(scope="session")
def images() -> ModuleType:
    """The module `tests/support/images.py`."""
    return _load_support("images")


@pytest.fixture
def loopback() -> str:
    """An address of this machine that no other test uses."""
    return f"127.{random.randint(1, 254)}.{random.randint(1, 254)}.{random.randint(2, 254)}"


class EngineHarness(Struct, frozen=True):
    """An engine, and specs for containers of this test, which its cleanup removes."""

    engine: Engine
    reopen: Callable[[], Engine]
    labels: dict[str, str]

    def spec(self, script: str = "sleep 1000", **fields: object) -> ContainerSpec:
        """A spec that runs a shell script, with a name and labels of this test."""
        name = f"{self.labels['hivemind.test']}-{random.randrange(10**9)}"
        merged = {
            "name": name,
            "image": "busybox:local",
            "args": ("sh", "-c", script),
            "labels": self.labels,
            "stop_grace_s": 1.0,
            **fields,
        }
        return ContainerSpec(**merged)  # type: ignore[arg-type]


@pytest.fixture(params=["process", pytest.param("docker", marks=pytest.mark.docker)])
async def bench(request: pytest.FixtureRequest, tmp_path: Path, loopback: str) -> AsyncIterator[EngineHarness]:
    """Each engine in turn. The containers of the test are removed at its end."""
    labels = {"hivemind.test": f"t{random.randrange(10**9)}"}
    if request.param == "docker":
        host = request.getfixturevalue("docker_host")

        def open_engine() -> Engine:
            return DockerEngine(Docker(host))
    else:

        def open_engine() -> Engine:
            return ProcessEngine(tmp_path / "engine", address=loopback)

    bench = EngineHarness(open_engine(), open_engine, labels)
    yield bench
    await bench.engine.aclose()
    engine = open_engine()
    for state in await engine.list(labels):
        await engine.remove(state.engine_id, force=True, volumes=True)
    for volume in await engine.list_volumes(labels):
        await engine.remove_volume(volume.name)
    await engine.aclose()
