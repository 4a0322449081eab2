"""Fixtures for the tests of detection."""

import itertools
from datetime import date

import pytest


@pytest.fixture(autouse=True)
def fixed_day(monkeypatch):
    """Keep the warnings about a runtime's end of life independent of the day on which the tests run."""
    monkeypatch.setattr("api.formats.detection.runtime_versions.get_today", lambda: date(2027, 1, 4))


@pytest.fixture
def make(tmp_path):
    numbers = itertools.count()

    def make(files, encode=str.encode):
        folder = tmp_path / f"shop{next(numbers)}"
        folder.mkdir()
        for name, text in files.items():
            (folder / name).parent.mkdir(parents=True, exist_ok=True)
            (folder / name).write_bytes(encode(text))
        return folder

    return make
