"""Tests that the setup script served by nodes formats only an empty disk for the storage pool.

In CI, test_install_from_clone.py makes the same checks with `./scripts/install`, which runs this script.
"""

import pytest

from tests.e2e.installed import PASSWORD, install, pack_checkout
from tests.e2e.pool_disk import check_pool, check_repeated_installation, install_on_empty_disk, open_machine_with_disk

pytestmark = [pytest.mark.lab, pytest.mark.soak, pytest.mark.timeout(900)]


def test_only_an_empty_disk_becomes_the_pool(tmp_path):
    with open_machine_with_disk(tmp_path) as (machine, device):

        def run_script(options, *, check=True):
            return install(machine, pack_checkout(tmp_path), f"--config config.yaml {options}", check=check)

        (machine.root / "root/config.yaml").write_text(f"runtime: process\nadmin_password: {PASSWORD}")
        install_on_empty_disk(machine, device, run_script)
        machine.shell(f"hivemind login --password '{PASSWORD}'")
        check_pool(machine, "hivemind/sleeper")
        check_repeated_installation(machine, run_script)
