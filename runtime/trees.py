"""Removes directories of any depth."""

import subprocess
from pathlib import Path


def remove_tree(path: Path) -> None:
    """Remove a file or a directory tree. A missing path is not an error. Blocks, and raises OSError.

    shutil.rmtree is not used because it keeps a descriptor open for each level, so a deep tree would exhaust them.
    """
    done = subprocess.run(["rm", "-rf", "--", str(path)], capture_output=True, text=True)
    if done.returncode:
        raise OSError(f"not removed: {done.stderr[:500].strip()}")
