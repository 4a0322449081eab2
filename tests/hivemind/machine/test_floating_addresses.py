"""How commands outside of the daemon find its keepalived."""

from __future__ import annotations

import pytest

from hivemind.config import default_data_dir
from hivemind.machine import floating_addresses, service


@pytest.mark.parametrize("name", ["config.yaml", 'my "node" 100% $HOME.yaml'])
def test_the_data_dir_is_that_of_the_units_settings(tmp_path, name):
    config = tmp_path / name
    assert service._find_data_dir(service.render_unit(config)) == default_data_dir()
    config.write_text(f"data_dir: {tmp_path}/data\n")
    assert service._find_data_dir(service.render_unit(config)) == tmp_path / "data"


def test_a_machine_without_a_node_has_nothing_to_release(tmp_path):
    floating_addresses.release_addresses(tmp_path)
    assert not floating_addresses.runs_keepalived(tmp_path)
