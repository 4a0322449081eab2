"""Whether this machine can run tests with keepalived."""

import os

from hivemind.machine.firewall.inspection import find_command_path


def why_no_keepalived() -> str | None:
    """The reason why tests marked `keepalived` cannot run here; None if they can."""
    if os.geteuid() != 0:
        return "floating addresses need root"
    return None if find_command_path("keepalived") else "no keepalived (scripts/test --full installs it where it can)"
