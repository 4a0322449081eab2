import secrets
from collections.abc import Iterator

import pytest

from runtime.data_mounts.memory_folder import MemoryFolder, default_path


@pytest.fixture
def memory_folder() -> Iterator[MemoryFolder]:
    """Not below `tmp_path`: pytest deletes those of old runs, and fails where a killed run has left a mount."""
    folder = MemoryFolder(default_path(f"test-{secrets.token_hex(4)}"))
    yield folder
    folder.remove()
