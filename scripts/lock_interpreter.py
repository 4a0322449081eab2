"""Pins the newest packages of the private interpreter in its lock file: python -m scripts.lock_interpreter"""

import asyncio
import json
import tempfile
from pathlib import Path
from typing import Any

from hivemind.installation import interpreter

_SUBDIRS = {"x86_64": "linux-64", "aarch64": "linux-aarch64"}
_SYSTEM = {"__glibc": "2.28", "__unix": "0"}
"""This glibc is older than every supported system's."""
_UNUSED = {"_openmp_mutex", "ca-certificates", "libedit", "libgomp", "ncurses", "python_abi", "tk", "tzdata"}
"""The system has the CAs, a library of Hivemind has the time zones, and nothing uses the others."""


def pin_packages(rattler: Any, version: str, subdir: str) -> dict[str, str]:
    """Return the SHA-256 of each package that Python needs, by its path in the channel."""
    system = [
        rattler.GenericVirtualPackage(rattler.PackageName(name), rattler.Version(release), rattler.BuildString("0"))
        for name, release in _SYSTEM.items()
    ]
    specs = [f"python {version}.* *_cp{version.replace('.', '')}"]
    solving = rattler.solve(["conda-forge"], specs, platforms=[subdir, "noarch"], virtual_packages=system)
    pinned = {}
    for record in asyncio.run(solving):
        name = record.name.normalized
        if name not in _UNUSED and not name.startswith("ld_impl_"):
            pinned[f"{record.subdir}/{record.file_name}"] = record.sha256.hex()
    return dict(sorted(pinned.items()))


def main() -> None:
    version = (Path(__file__).parents[1] / ".python-version").read_text().strip()
    with tempfile.TemporaryDirectory() as folder:
        rattler = interpreter.load_rattler(Path(folder))
        lock = {processor: pin_packages(rattler, version, subdir) for processor, subdir in _SUBDIRS.items()}
    interpreter.LOCK.write_text(json.dumps(lock, indent=2) + "\n")


if __name__ == "__main__":
    main()
