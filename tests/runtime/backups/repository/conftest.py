import pytest

from runtime.volumes.archives import encryption
from tests.support.repositories import make_repository


@pytest.fixture
async def repository(tmp_path, monkeypatch):
    monkeypatch.setattr(encryption, "MEMORY_BYTES", 8192)
    return await make_repository(tmp_path / "repository")
