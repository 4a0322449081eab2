"""The version of this program."""

from __future__ import annotations

import os
import re
import sys
from contextlib import suppress

_METADATA = re.compile(r"hivemind-([^-]+)\.dist-info")


def read_installed_version() -> str:
    """As `importlib.metadata` finds it, whose import would take most of the time of ``hivemind --version``."""
    for folder in sys.path:
        with suppress(OSError):
            for name in os.listdir(folder or "."):
                if found := _METADATA.fullmatch(name):
                    return found[1]
    from importlib.metadata import version

    return version("hivemind")
