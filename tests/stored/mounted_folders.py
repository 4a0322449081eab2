"""Creates the stack `gallery`, whose services mount folder volumes and host paths."""

import json
from collections.abc import Callable
from pathlib import Path

from tests.support.stack_site import write_files

STACK = "gallery"
THEME = {f"style-{number}.css": f"/* Grüße {number} */" for number in range(201)}
"""The files of the folder volume `theme.ro`. Fewer would become config files."""
FONT = "0123456789" * 60_000
"""The file of the folder volume `font.file.ro`. A smaller one would become a config file."""
ON_HOST = {"originals/photo": "in a bind mount", "albums/cover": "in a hostpath volume"}


def create(run: Callable[..., str], folder: Path) -> None:
    """Deploy the stack with the release's command line `run`. The host paths are below `folder`."""
    idle = {"image": "busybox:local", "command": ["sleep", "100000"], "restart": "always", "stop_signal": "SIGKILL"}
    services = {
        "web": {**idle, "volumes": ["./theme:/theme:ro", "./font:/font:ro"]},
        "photos": {**idle, "volumes": [f"{folder}/originals:/originals", "albums:/albums"]},
    }
    project = {"services": services, "volumes": {"albums": {"external": True}}}
    write_files(folder, ON_HOST)
    write_files(folder / STACK, {"compose.yaml": json.dumps(project), "font": FONT})
    write_files(folder / STACK / "theme", THEME)
    run("volume", "create", "albums", "--type", "hostpath", "--path", str(folder / "albums"), "-n", STACK)
    run("stack", "deploy", STACK, "--file", str(folder / STACK / "compose.yaml"))
