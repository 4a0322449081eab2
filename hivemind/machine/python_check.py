"""The `hivemind doctor` check of which Python runs Hivemind, and whether it survives a distribution upgrade."""

import platform
import ssl
import sys
from pathlib import Path

from hivemind.installation import method
from hivemind.installation.services import Method
from hivemind.machine.doctor_findings import Finding, FindingSeverity


def check_python() -> list[Finding]:
    installed_by = method.detect_install_method()
    openssl = " ".join(ssl.OPENSSL_VERSION.split()[:2])
    versions = f"{platform.python_version()} with {openssl}"
    private = Path(sys.prefix, "python")
    if Path(sys.base_prefix).resolve() == private.resolve():
        return [Finding("python", FindingSeverity.OK, f"{versions}, private; upgrades of Hivemind update both")]
    if installed_by is Method.SCRIPT and not private.exists():
        text = f"{versions}; Hivemind has no private interpreter, and would not start without {sys.base_prefix}"
        return [Finding("python", FindingSeverity.NOTE, text, "install again, with access to conda-forge and PyPI")]
    if installed_by is Method.UV and sys.base_prefix == "/usr":
        text = f"{versions}; Hivemind would not start after a distribution upgrade, because it uses the system's Python"
        return [Finding("python", FindingSeverity.NOTE, text, "reinstall it with `uv tool install --managed-python`")]
    return [Finding("python", FindingSeverity.OK, f"{versions}, in {sys.base_prefix}")]
