"""The real docker-buildx."""

from __future__ import annotations

import os

VARIABLE = "HIVEMIND_TEST_BUILDX"


def why_no_buildx() -> str | None:
    """The reason why tests marked `buildx` cannot run here; None if they can."""
    if os.access(os.environ.get(VARIABLE, ""), os.X_OK):
        return None
    return f"no docker-buildx ({VARIABLE} is not set; `scripts/test --full` installs it where micromamba is)"
