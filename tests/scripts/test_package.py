"""The Debian package, as far as it can be judged without a build, which downloads and is left to the soaks."""

from __future__ import annotations

import re
import subprocess
from pathlib import Path

import pytest

SCRIPT = Path(__file__).parents[2] / "scripts/package"


@pytest.mark.needs("dpkg-deb")
def test_dpkg_accepts_the_control_file(tmp_path: Path) -> None:
    (writing,) = re.findall(r'^cat >"\$tree/DEBIAN/control" <<END\n.*?^END\n', SCRIPT.read_text(), re.M | re.S)
    tree, package = tmp_path / "tree", tmp_path / "hivemind.deb"
    (tree / "DEBIAN").mkdir(parents=True)
    (tree / "DEBIAN").chmod(0o755)
    subprocess.run(
        ["bash", "-euc", f"tree=$1 version=1.0 architecture=all python=3.11\n{writing}", "-", tree], check=True
    )
    subprocess.run(["dpkg-deb", "--root-owner-group", "--build", tree, package], check=True)
    suggested = subprocess.check_output(["dpkg-deb", "--field", package, "Suggests"], text=True)
    assert suggested.strip().split(", ") == ["lego", "wireguard-tools"]
