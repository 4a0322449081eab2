"""Builds each image once per test run, for all xdist workers."""

import fcntl
import hashlib
import os
import tempfile
from collections.abc import Callable
from functools import wraps
from pathlib import Path

FOLDER_VARIABLE = "HIVEMIND_TEST_BUILDS"


def share_builds() -> Callable[[], None]:
    """Create the folder in which this process and its children keep their builds. Returns its cleanup."""
    folder = tempfile.TemporaryDirectory(prefix="hivemind-builds-")
    os.environ[FOLDER_VARIABLE] = folder.name
    return folder.cleanup


def built_once[**P](build: Callable[P, bytes]) -> Callable[P, bytes]:
    """Reuse the result of `build` for arguments with the same `repr`. Outside a test run, each call builds."""

    @wraps(build)
    def load_or_build(*args: P.args, **kwargs: P.kwargs) -> bytes:
        if not (folder := os.environ.get(FOLDER_VARIABLE)):
            return build(*args, **kwargs)
        call = repr((build.__module__, build.__qualname__, args, kwargs))
        result = Path(folder, hashlib.sha256(call.encode()).hexdigest())
        with result.with_suffix(".lock").open("w") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            if not result.exists():
                partial = result.with_suffix(".partial")
                partial.write_bytes(build(*args, **kwargs))
                partial.rename(result)
        return result.read_bytes()

    return load_or_build
