"""The generator and the compiler of TypeScript clients, which `scripts/programs.sh` installs from npm."""

import shutil
from pathlib import Path

MODULES = Path(__file__).parents[2] / ".venv-typescript/node_modules"


def why_no_typescript() -> str | None:
    """Return why tests marked `typescript` cannot run here; None if they can."""
    if shutil.which("npx") and (MODULES / ".bin/openapi-typescript").exists():
        return None
    return "no openapi-typescript (`scripts/test --full` installs it where npm is)"
