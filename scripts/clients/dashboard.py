"""The lists in the dashboard's scripts that follow from the code."""

import re
from pathlib import Path

from consensus.authorization.access import NAMESPACED, RESOURCES


def permission_files(folder: Path) -> dict[str, str]:
    """The script of the role editor in `folder`, with the resource types of permissions."""
    names = " ".join(name for name in RESOURCES if name not in NAMESPACED)
    text = (folder / "permissions.js").read_text()
    return {"permissions.js": re.sub(r'(?<=const OF_CLUSTER = ")[^"]*', names, text)}
