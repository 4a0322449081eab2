"""A daemon whose disk can slow down: `python -m tests.support.slow_disk_daemon daemon … --data-dir FOLDER/NAME`.

Each fsync and fdatasync takes `DELAY_S` longer while the file FOLDER/`SWITCH` exists.
"""

import os
import sys
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path

from hivemind.cli.main import main

SWITCH = "slow-disks"
DELAY_S = 0.5


def _sync(switch: Path, sync: Callable[[int], None], descriptor: int) -> None:
    if switch.exists():
        time.sleep(DELAY_S)
    sync(descriptor)


if __name__ == "__main__":
    if "--data-dir" in sys.argv:
        _switch = Path(sys.argv[sys.argv.index("--data-dir") + 1]).parent / SWITCH
        for _name in ("fsync", "fdatasync"):
            setattr(os, _name, partial(_sync, _switch, getattr(os, _name)))
    main()
