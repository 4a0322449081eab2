"""Build the shell commands for nodes that must be upgraded manually. Does no I/O."""

import shlex

from consensus.model.node import NodeFacts
from hivemind.installation.services import Installation, Method

_DEBIAN_ARCHITECTURES = {"x86_64": "amd64", "aarch64": "arm64"}


def make_install_command(source: NodeFacts, public_key_pin: str | None) -> str:
    """Return the shell command that installs the version that the node `source` runs.

    `public_key_pin` is None if that node's API does not use TLS.
    """
    host = f"[{source.address}]" if ":" in source.address else source.address
    url = shlex.quote(f"{'https' if public_key_pin else 'http'}://{host}:{source.api_port}/install")
    options = f"-fsSk --pinnedpubkey {shlex.quote(public_key_pin)}" if public_key_pin else "-fsS"
    return f"curl {options} {url} | sh"


def explain_manual_upgrade(
    node: NodeFacts, installed: Installation | None, version: str, install_command: str
) -> tuple[str, str]:
    """Return why a node cannot be upgraded automatically, and the command to upgrade it, or "" if unknown.

    `installed` is None if the node is too old to report its installation. `version` is the target version.
    """
    if installed is None:
        why = "its version is too old to upgrade itself; for packages and containers, see `hivemind help upgrading`"
        return why, install_command
    match installed.method:
        case Method.SCRIPT if not installed.can_unpack_this_version:
            # Its obstacle is left out: the script has its own checks, and replaces a Python that was removed.
            why = (
                f"version {installed.version} cannot install the Python that {version} needs; run the install script"
                " on it once, or repeat `hivemind cluster upgrade` with `--ssh root`"
            )
            return why, install_command
        case Method.SCRIPT:
            return installed.obstacle, install_command
        case Method.DEB:
            architecture = _DEBIAN_ARCHITECTURES.get(node.architecture, node.architecture)
            return "it has the Debian package", f"apt install --reinstall ./hivemind_{version}_{architecture}.deb"
        case Method.UV:
            wheel = f"./hivemind-{version}-py3-none-any.whl"
            return "it was installed by uv", f"uv tool install --force {wheel} && systemctl restart hivemind"
        case Method.CONTAINER:
            why = "it runs in a container; afterwards, repeat its `docker run` with the new image"
            return why, "docker stop hivemind && docker rm hivemind"
        case Method.CLONE:
            return "it runs from a clone; afterwards, restart its daemon", "git pull"
    return "it was installed by another tool; upgrade it with that tool, and restart its daemon", ""
