from __future__ import annotations

import pytest

from runtime.volumes.archives import sealing
from tests.support.repositories import make_repository


@pytest.fixture
async def repository(tmp_path, monkeypatch):
    monkeypatch.setattr(sealing, "MEMORY_BYTES", 8192)
    return await make_repository(tmp_path / "repository")
