"""The real docker-buildx."""

import json
import os
import shlex
from pathlib import Path

VARIABLE = "HIVEMIND_TEST_BUILDX"


def why_no_buildx() -> str | None:
    """The reason why tests marked `buildx` cannot run here; None if they can."""
    if os.access(os.environ.get(VARIABLE, ""), os.X_OK):
        return None
    return f"no docker-buildx ({VARIABLE} is not set; `scripts/test --full` installs it where micromamba is)"


def install_plugin(folder: Path) -> dict[str, str]:
    """Make a Docker configuration in `folder`, with which docker compose builds by buildx. Returns its variables."""
    plugin = folder / "docker-config/cli-plugins/docker-buildx"
    plugin.parent.mkdir(parents=True)
    program = Path(os.environ[VARIABLE]).resolve()
    script = f'exec {shlex.quote(str(program))} "$@"'
    # conda-forge's build reports v0.0.0, which docker compose refuses. Its package record has the real version.
    for record in program.parents[1].glob("conda-meta/docker-buildx-*.json"):
        version = f"v{json.loads(record.read_text())['version']}"
        metadata = json.dumps({"SchemaVersion": "0.1.0", "Vendor": "Docker Inc.", "Version": version})
        script = f"[ \"$1\" != docker-cli-plugin-metadata ] || exec echo '{metadata}'\n{script}"
    plugin.write_text(f"#!/bin/sh\n{script}\n")
    plugin.chmod(0o755)
    return {"DOCKER_CONFIG": str(plugin.parents[1]), "BUILDX_BAKE_ENTITLEMENTS_FS": "0"}
