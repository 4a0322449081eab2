"""Tests how commands outside the daemon locate its keepalived."""

import pytest

from hivemind.config import default_data_dir
from hivemind.machine import keepalived_control, systemd_service


@pytest.mark.parametrize("name", ["config.yaml", 'my "node" 100% $HOME.yaml'])
def test_the_data_dir_comes_from_the_units_settings(tmp_path, name):
    config = tmp_path / name
    assert systemd_service._find_data_dir(systemd_service.render_unit(config)) == default_data_dir()
    config.write_text(f"data_dir: {tmp_path}/data\n")
    assert systemd_service._find_data_dir(systemd_service.render_unit(config)) == tmp_path / "data"


def test_a_machine_without_a_node_has_nothing_to_release(tmp_path):
    keepalived_control.stop_keepalived(tmp_path)
    assert not keepalived_control.is_keepalived_running(tmp_path)
