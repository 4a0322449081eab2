"""Runs the daemon of a released version from the history of this repository."""

import io
import sys
import tarfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from types import ModuleType

from tests.support.archives import unpack
from tests.support.history import read_archive

ROOT = Path(__file__).parents[2]
RELEASES = {
    2: "4a334b3",
    3: "0e92af48",
    4: "6de7d675",
    5: "271fd75d",
    6: "e3e27609",
    7: "2ae143df",
    8: "88b19ac6",
    9: "26f89294",
}
"""The released commits, by their feature levels."""
LAST_LEVEL = max(RELEASES)
LAST_RELEASE = RELEASES[LAST_LEVEL]


def unpack_release(folder: Path, release: str, *paths: str) -> Path:
    """Unpack the release, or only some of its `paths`, into `folder`, and return that. Raises HistoryMissing."""
    with tarfile.open(fileobj=io.BytesIO(read_archive(release, *paths))) as files:
        unpack(files, folder)
    return folder


def released_program(folder: Path, release: str) -> tuple[str, ...]:
    """Unpack the release into `folder`, and return the command that runs its `hivemind`."""
    unpack_release(folder, release)
    if release == RELEASES[3]:
        # That release fails with Debian 12's Python, which cannot select the curve. The curve only saves CPU.
        identity = folder / "hivemind/peer/identity.py"
        identity.write_text(identity.read_text().replace('context.set_ecdh_curve("X25519")', "pass"))
    # -P: import no modules from the working directory. Child processes such as shims inherit PYTHONPATH.
    return ("env", f"PYTHONPATH={folder}", sys.executable, "-P", "-m", "hivemind")


@contextmanager
def import_released(folder: Path, package: str) -> Iterator[None]:
    """Let imports of `package` find the release in `folder`. Afterwards, they find today's modules again."""

    def take_modules() -> dict[str, ModuleType]:
        return {name: sys.modules.pop(name) for name in list(sys.modules) if name.partition(".")[0] == package}

    todays = take_modules()
    sys.path.insert(0, str(folder))
    try:
        yield
    finally:
        sys.path.remove(str(folder))
        take_modules()
        sys.modules.update(todays)
