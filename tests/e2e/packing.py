"""The first half of `./scripts/install`, for the Python of virtual machines, on this machine's processor."""

import shutil
from pathlib import Path

from tests.e2e.installing import ROOT
from tests.lab.commands import run
from tests.lab.disks import PYTHON, run_inside

INSTALL = "sh /root/install --program /root/hivemind.tar.gz"
"""The second half: the last command of `./scripts/install`, without `--found`."""
_PACK = """
python3 -m hivemind.installation.program >/root/hivemind.tar.gz
python3 -c 'from hivemind.installation.script import script; print(script(), end="")' >/root/install
"""


def pack_program(root: Path, folder: Path) -> None:
    """Puts the files that `INSTALL` needs into `root`, with the code of this checkout. `folder` is for scratch."""
    libraries = root / "root/libraries"
    # As scripts/package does. `find_pip` would select the releases for this machine's Python.
    script = '. "$0" && venv=$1 && make_venv && install_into "$2" "$3" "$root"'
    run(["bash", "-c", script, ROOT / "scripts/lib.sh", folder / "venv", libraries, PYTHON])
    run_inside(root, "env", "PYTHONPATH=/root/libraries", "sh", "-ec", _PACK)
    shutil.rmtree(libraries)
