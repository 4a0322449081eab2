"""Detects whether tests can scan images with Trivy."""

import os
import shutil

VARIABLE = "HIVEMIND_TEST_TRIVY"


def why_no_trivy() -> str | None:
    """The reason why tests marked `trivy` cannot run here; None if they can."""
    program = os.environ.get(VARIABLE)
    if program and shutil.which(program):
        return None
    return f"no Trivy ({VARIABLE} is not set; scripts/test --full installs it where micromamba is)"
