"""Provides Hivemind's private interpreter, and its packages for machines that do not reach conda-forge."""

import hashlib
import json
import os
import platform
import shutil
import subprocess
import sys
import urllib.request
from functools import cache
from pathlib import Path

from hivemind.installation import interpreter
from tests.lab.engines import make_once

_PRINT_CHANNEL = """
import pathlib, runpy, sys
rattler = runpy.run_path(sys.argv[1])["load_rattler"](pathlib.Path(sys.argv[2]))
print(rattler.Channel(sys.argv[3]).base_url)
"""
"""Prints the address that the downloader uses for a channel."""


@cache
def provide_interpreter() -> Path:
    """Return the interpreter's folder in the user's cache, after downloading it if necessary. Do not change it."""
    done = subprocess.run([sys.executable, interpreter.__file__], stdout=subprocess.PIPE, text=True, check=True)
    return Path(done.stdout.strip())


def write_conda_mirror(folder: Path) -> None:
    """Create `folder` as a mirror of conda-forge that has the interpreter's packages for this processor."""
    lock, name = interpreter.LOCK.read_bytes(), os.environ.get("HIVEMIND_CONDA_CHANNEL") or "conda-forge"

    def download(work: Path) -> None:
        command = [sys.executable, "-c", _PRINT_CHANNEL, interpreter.__file__, str(work / "tools"), name]
        channel = subprocess.check_output(command, text=True).strip()
        for path, digest in json.loads(lock)[platform.machine()].items():
            with urllib.request.urlopen(f"{channel}{path}", timeout=120) as response:
                data = response.read()
            assert hashlib.sha256(data).hexdigest() == digest, path
            (file := work / "root" / path).parent.mkdir(parents=True, exist_ok=True)
            file.write_bytes(data)

    shutil.copytree(make_once(f"conda-{hashlib.sha256(lock).hexdigest()[:12]}", download), folder)
