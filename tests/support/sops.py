"""The real SOPS, with the tests' age key."""

import os
import shutil
import subprocess
from pathlib import Path

VARIABLE = "HIVEMIND_TEST_SOPS"
FILES = Path(__file__).parents[1] / "hivemind/cli/sops_files"
KEY = {"SOPS_AGE_KEY_FILE": str(FILES / "key.txt")}
_RECIPIENT = "age14k3j3s4hp673e4aa5wmy7ww6r8vrw4ah9n8mexva2unwzk53leqq47qppy"


def why_no_sops() -> str | None:
    """The reason why tests marked `sops` cannot run here; None if they can."""
    if shutil.which(os.environ.get(VARIABLE, "")):
        return None
    return f"no SOPS ({VARIABLE} is not set; `scripts/test --full` installs it where micromamba is)"


def run_sops(*arguments: str) -> bytes:
    """Return the output. Raises CalledProcessError."""
    return subprocess.run([os.environ[VARIABLE], *arguments], env=KEY, capture_output=True, check=True).stdout


def encrypt(path: Path, plain: bytes, *flags: str) -> Path:
    """Write `plain` to `path`, encrypted in the format of its extension."""
    path.write_bytes(plain)
    path.write_bytes(run_sops(*flags, "--age", _RECIPIENT, "--encrypt", str(path)))
    return path
