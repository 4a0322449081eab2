"""The Debian package, as far as it can be judged without a build, which downloads and is left to the soaks."""

import re
import subprocess
from pathlib import Path

import pytest

from hivemind.installation.program import libraries
from scripts.copyright import notices

pytestmark = pytest.mark.slow

SCRIPT = Path(__file__).parents[2] / "scripts/package"


@pytest.mark.needs("dpkg-deb")
def test_dpkg_accepts_the_control_file(tmp_path: Path) -> None:
    (writing,) = re.findall(r'^cat >"\$tree/DEBIAN/control" <<END\n.*?^END\n', SCRIPT.read_text(), re.M | re.S)
    tree, package = tmp_path / "tree", tmp_path / "hivemind.deb"
    (tree / "DEBIAN").mkdir(parents=True)
    (tree / "DEBIAN").chmod(0o755)
    subprocess.run(["bash", "-euc", f"tree=$1 version=1.0 architecture=all\n{writing}", "-", tree], check=True)
    subprocess.run(["dpkg-deb", "--root-owner-group", "--build", tree, package], check=True)
    suggested = subprocess.check_output(["dpkg-deb", "--field", package, "Suggests"], text=True)
    assert suggested.strip().split(", ") == ["lego", "wireguard-tools"]


def test_each_library_has_a_licence_that_the_package_may_have() -> None:
    found = list(libraries().values())
    assert len(list(notices(found))) == len([each for each in found if each.name != "hivemind"]) > 0
