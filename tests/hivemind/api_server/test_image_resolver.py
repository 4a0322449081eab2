"""Tests that image resolution waits only once, for a few seconds, for an unresponsive registry."""

import pytest
import trio
import trio.testing

from api.deps import ImageMissing, ImageUnresolved
from consensus.model.image import ImageFound
from consensus.store.state import State
from hivemind.api_server.image_resolver import REGISTRY_COOLDOWN_S, REGISTRY_TIMEOUT_S, ImageResolver
from runtime.engine.errors import EngineUnavailable, ImageNotFound
from runtime.engine.registry_login import NoLogins
from tests.runtime.fake_engine import FakeEngine

FOUND = ImageFound("sha256:" + "1" * 64, ["amd64"])


@pytest.fixture
def engine() -> FakeEngine:
    return FakeEngine()


@pytest.fixture
def resolver(engine: FakeEngine) -> ImageResolver:
    return ImageResolver(engine, NoLogins(), State, now_s=trio.current_time)


async def test_the_engines_result_is_returned(engine: FakeEngine, resolver: ImageResolver) -> None:
    assert await resolver("busybox:local", "default") is None
    engine.registry["web:1"] = FOUND
    assert await resolver("web:1", "default") == FOUND
    for error in (ImageNotFound("manifest unknown"), EngineUnavailable("no answer")):
        engine.registry["web:1"] = error
        with pytest.raises(ImageUnresolved, match=str(error)) as raised:
            await resolver("web:1", "default")
        assert isinstance(raised.value, ImageMissing) == isinstance(error, ImageNotFound)


async def test_only_the_first_call_waits_for_an_unresponsive_registry(
    autojump_clock: trio.testing.MockClock, engine: FakeEngine, resolver: ImageResolver
) -> None:
    engine.registry["quay.io/web:1"] = None
    engine.registry_s = 3600.0
    began_s = trio.current_time()
    with pytest.raises(ImageUnresolved, match=r"registry quay\.io did not respond within 5 s"):
        await resolver("quay.io/web:1", "default")
    assert trio.current_time() - began_s == pytest.approx(REGISTRY_TIMEOUT_S)
    with pytest.raises(ImageUnresolved, match="a moment ago"):
        await resolver("quay.io/other:2", "default")
    assert trio.current_time() - began_s == pytest.approx(REGISTRY_TIMEOUT_S)
    assert engine.count("look_up") == 1
    engine.registry_s, engine.registry["web:1"] = 0.0, FOUND
    assert await resolver("web:1", "default") == FOUND
    await trio.sleep(REGISTRY_COOLDOWN_S)
    engine.registry["quay.io/web:1"] = FOUND
    assert await resolver("quay.io/web:1", "default") == FOUND
