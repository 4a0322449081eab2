"""The `hivemind doctor` check of whether this installation survives an upgrade of the distribution's Python."""

from __future__ import annotations

import sys
import sysconfig
from pathlib import Path

from hivemind.installation import launcher, method
from hivemind.installation.services import Method
from hivemind.machine.doctor_findings import Finding, FindingSeverity

_MANUAL = "see `hivemind help upgrading`"


def check_python() -> list[Finding]:
    if (home := method.find_installation_folder()) is not None:
        return [check_script_installation(home)]
    installed_by = method.detect_install_method()
    if installed_by is Method.DEB:
        text = "a distribution upgrade removes the package hivemind, which depends on this version of Python"
        return [Finding("python", FindingSeverity.NOTE, text, f"first get the package for the new release; {_MANUAL}")]
    if installed_by is Method.UV and sys.base_prefix == "/usr":
        text = "Hivemind would not start after a distribution upgrade, because it uses the system's Python"
        return [Finding("python", FindingSeverity.NOTE, text, f"reinstall it after the upgrade; {_MANUAL}")]
    return []


def check_script_installation(home: Path) -> Finding:
    version, repair = sysconfig.get_python_version(), f"run `{launcher.format_repair_command(home)}` as root"
    if launcher.runs_on_spare(home):
        text = f"the system's Python {version} is gone, and Hivemind runs on a copy that gets no security updates"
        return Finding("python", FindingSeverity.NOTE, text, f"{repair}; it needs PyPI")
    if reason := launcher.explain_missing_spare(home):
        text = f"Hivemind would not start after a distribution upgrade: {reason}"
        return Finding("python", FindingSeverity.NOTE, text, f"after the upgrade, {repair}; it needs PyPI")
    return Finding("python", FindingSeverity.OK, f"{version}, with a copy that survives a distribution upgrade")
