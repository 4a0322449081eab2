"""Tests that any path is quoted as a single argument in the systemd unit's command."""

import subprocess
import tempfile
from pathlib import Path

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from hivemind.machine import systemd_service


@pytest.mark.needs("systemd-analyze")
@given(st.text(" \t\n\r'\"\\%$;#@aü", min_size=1, max_size=12))
@example("it's")
@example("x\nUser=nobody")
@settings(deadline=None, max_examples=10)
def test_systemd_accepts_the_unit_with_any_path(name):
    text = systemd_service.render_unit(Path("/etc") / name)
    assert len(text.splitlines()) == len(systemd_service.render_unit(Path("/etc/x")).splitlines())
    with tempfile.TemporaryDirectory() as folder:
        unit = Path(folder, systemd_service.NAME)
        unit.write_text(text)
        done = subprocess.run(["systemd-analyze", "verify", "--man=no", unit], capture_output=True, text=True)
    assert systemd_service.NAME not in done.stderr
