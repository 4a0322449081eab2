"""The first half of `./scripts/install`, for virtual machines, on this machine's processor."""

import shutil
from pathlib import Path

from hivemind.installation.script import script
from tests.e2e.installed import pack_checkout

INSTALL = "sh /root/install --program /root/hivemind.tar.gz"
"""The second half: the last command of `./scripts/install`, without `--found`."""


def pack_program(root: Path, folder: Path) -> None:
    """Puts the files that `INSTALL` needs into `root`, with the code of this checkout. `folder` is for scratch."""
    shutil.copy(pack_checkout(folder), root / "root/hivemind.tar.gz")
    (root / "root/install").write_text(script())
