"""Makes this project's top-level packages take precedence over other modules with the same names.

Otherwise, Python would first find a folder `api` on PYTHONPATH, or a `consensus.py` in the working directory of
``python -m hivemind``. `hivemind.client` needs none of these packages and leaves the import system alone, because it
runs in other people's programs.
"""

import os
import sys
from collections.abc import Sequence
from importlib.machinery import ModuleSpec, PathFinder
from types import ModuleType

NAMES = frozenset({"api", "consensus", "membership", "runtime"})
_FOLDER = os.path.dirname(os.path.dirname(__file__))


class _SiblingPackageFinder:
    """A meta path finder that loads the packages in NAMES from the folder that contains `hivemind`.

    It does not subclass `importlib.abc.MetaPathFinder`, because that takes 15 ms to import.
    """

    def find_spec(
        self, fullname: str, path: Sequence[str] | None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        return PathFinder.find_spec(fullname, [_FOLDER], target) if fullname in NAMES else None


def install_finder() -> None:
    """Install the finder at the front of `sys.meta_path`. Call this before importing any of the packages."""
    sys.meta_path.insert(0, _SiblingPackageFinder())
