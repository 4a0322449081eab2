"""Workers share the images that one of them has built."""

from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from tests.support.built_once import FOLDER_VARIABLE, built_once


def test_each_image_is_built_once_and_a_failed_build_is_not_kept(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv(FOLDER_VARIABLE, str(tmp_path))
    calls = []

    @built_once
    def build(name: str) -> bytes:
        calls.append(name)
        if len(calls) == 1:
            raise OSError("disk full")
        return name.encode()

    with pytest.raises(OSError, match="disk full"):
        build("a")
    with ThreadPoolExecutor(4) as pool:
        assert list(pool.map(build, "aabbab")) == [b"a", b"a", b"b", b"b", b"a", b"b"]
    assert sorted(calls[1:]) == ["a", "b"]
