"""Tests that other keepalived versions accept the configuration. `--programs-of trixie` selects Debian 13's."""

import re
from pathlib import Path

import pytest

from runtime.addresses import keepalived_config
from runtime.addresses.keepalived import KeepalivedError, check_keepalived_compatibility
from tests.lab.engines import why_no_releases
from tests.support.debian_programs import link_program


def test_script_paths_contain_no_symlinked_directory(tmp_path):
    instance = keepalived_config.VrrpInstance(address="192.0.2.1", router_id=1, interface="eth0", source="192.0.2.2")
    programs = [
        Path(path) for path in re.findall(r'script "(\S+)', keepalived_config.render_config([instance], tmp_path))
    ]
    assert programs
    assert all(program.parent == program.parent.resolve() for program in programs)


@pytest.mark.keepalived
@pytest.mark.soak
@pytest.mark.parametrize("suite", ["trixie", "forky"])
async def test_the_probe_detects_a_rejected_configuration(suite, tmp_path, monkeypatch):
    if reason := why_no_releases():
        pytest.skip(reason)
    link_program(suite, "keepalived", tmp_path)
    monkeypatch.setenv("PATH", str(tmp_path), prepend=":")
    await check_keepalived_compatibility()

    (tmp_path / "bin").symlink_to(keepalived_config._SHELL.parent)
    monkeypatch.setattr(keepalived_config, "_SHELL", tmp_path / "bin/sh")
    with pytest.raises(KeepalivedError, match="refuses its configuration"):
        await check_keepalived_compatibility()
