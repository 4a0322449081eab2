"""Reads the installed version of Hivemind."""

import os
import re
import sys
from contextlib import suppress
lazy from importlib.metadata import version

_METADATA = re.compile(r"hivemind-([^-]+)\.dist-info")


def read_installed_version() -> str:
    """Return the installed version, as `importlib.metadata` would.

    That module is only the fallback, because importing it would take most of the run time of ``hivemind --version``.
    """
    for folder in sys.path:
        with suppress(OSError):
            for name in os.listdir(folder or "."):
                if found := _METADATA.fullmatch(name):
                    return found[1]
    return version("hivemind")
