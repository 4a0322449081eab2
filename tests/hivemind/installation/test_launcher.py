"""Tests that the launcher survives the removal of its Python, as in a distribution upgrade.

Uses a temporary copy of the distribution's Python. Other builds, such as conda's, need libraries of their own.
"""

from __future__ import annotations

import shlex
import shutil
import subprocess
from pathlib import Path

import pytest

from hivemind.installation import launcher, unpack
from tests.hivemind.installation.machines import Machine, pack_program

_SYSTEM_PYTHON = Path("/usr/bin/python3")
pytestmark = [pytest.mark.slow, pytest.mark.needs(str(_SYSTEM_PYTHON))]
_DESCRIBE = """
import sysconfig
print(sysconfig.get_config_var("SOABI"), sysconfig.get_path("stdlib"), open("/proc/self/maps").read(), sep="\\n")
"""
_MAIN = """
import json, os, ssl, subprocess, sys
from pathlib import Path

def main():
    if sys.argv[1] == "describe":
        child = subprocess.check_output([sys.executable, "-I", "-c", "import hivemind, sys; print(sys.prefix)"], env={})
        print(sys.argv[0], *sys.argv[2:], sys.prefix, child.decode().strip(), sep="\\n")
        print(Path("/proc/self/comm").read_text().strip())
    elif sys.argv[1] != "--version":
        print("hivemind", *sys.argv[1:], file=open(os.environ["ROOT"] + "/changes", "a"))
        if "install-service" in sys.argv:
            Path(os.environ["ROOT"], "etc/systemd/system/hivemind.service").touch()
"""


class Node:
    """A machine with the real installation modules in a stand-in program, installed for a Python of its own."""

    def __init__(self, root: Path) -> None:
        self.machine = machine = Machine(root, "Debian 12", ["python3"])
        self.command = root / "usr/local/bin/hivemind"
        self.python = root / "old/bin/python3"
        abi, stdlib, mapped = subprocess.check_output([_SYSTEM_PYTHON, "-I", "-c", _DESCRIBE], text=True).split("\n", 2)
        if "/libpython" in mapped:
            pytest.skip("this Python cannot be copied")
        self.library = root / "old" / Path(stdlib).relative_to("/usr")
        self.python.parent.mkdir(parents=True)
        shutil.copy2(_SYSTEM_PYTHON, self.python)
        self.library.mkdir(parents=True)
        for entry in Path(stdlib).iterdir():
            if entry.is_file():
                shutil.copy2(entry, self.library)
            elif entry.is_dir() and not entry.name.startswith(("test", "config-", "site-packages")):
                shutil.copytree(entry, self.library / entry.name)
        modules = Path(launcher.__file__).parent
        files = {f"hivemind/installation/{each.name}": each.read_text() for each in modules.glob("*.*")}
        files["hivemind/__main__.py"] = _MAIN
        names = [*files, "hivemind/config.py", "hivemind-1.0.dist-info/METADATA", "hivemind-1.0.dist-info/RECORD"]
        files["hivemind-1.0.dist-info/RECORD"] = "".join(f"{name},,\n" for name in names)
        packed = {f"program/{name}": text for name, text in files.items()}
        packed["libraries/quart-0.23.1.dist-info/METADATA"] = "Name: quart\nVersion: 0.23.1\n"
        (root / "program.tar").write_bytes(pack_program(abi, packed))
        machine.add_program("python3", f'exec {self.python} -S "$@"')
        done = machine.run("--found")
        assert done.returncode == 0, done.stderr
        machine.install("python3")
        machine.write("changes", "")
        self.home = self.command.resolve().parent.parent

    def run(self, *arguments: str) -> subprocess.CompletedProcess[str]:
        return subprocess.run([self.command, *arguments], env={}, capture_output=True, text=True, check=False)

    def check_command(self) -> None:
        """Check what the daemon relies on: its unit names `sys.argv[0]`, and its helpers run on `sys.executable`."""
        home, done = str(self.command.resolve().parent.parent), self.run("describe", "two words")
        assert done.stdout.splitlines() == [str(self.command), "two words", home, home, "hivemind"], done.stderr

    def call(self, function: str, python: str = "bin/python") -> str:
        code = f"from hivemind.installation.launcher import *; print({function}(Path(sys.prefix)))"
        return subprocess.check_output([self.home / python, "-I", "-c", code], text=True).strip()


@pytest.fixture
def node(tmp_path: Path) -> Node:
    return Node(tmp_path)


def test_the_command_runs_whichever_part_of_its_python_is_removed(node: Node, tmp_path: Path) -> None:
    node.check_command()
    assert node.call("explain_missing_spare") == ""
    for part in (node.python, node.library, node.library / "http", tmp_path / "old"):
        part.rename(tmp_path / "removed")
        node.check_command()
        (tmp_path / "removed").rename(part)
    assert (node.call("runs_on_spare"), node.call("runs_on_spare", "spare/python")) == ("False", "True")

    shutil.rmtree(tmp_path / "old")
    node.machine.write("active/hivemind.service", "")
    assert node.machine.run("--uninstall").returncode == 0
    assert node.machine.list_changes()[0] == "hivemind leave --yes --server https://own"


def test_the_daemon_adds_a_missing_spare_python_and_keeps_it_updated(node: Node) -> None:
    shutil.rmtree(node.home / "spare")
    (node.home / "bin/hivemind").write_text(f"#!{node.home}/bin/python\nfrom hivemind.__main__ import main\n\nmain()\n")
    assert "no copy" in node.call("explain_missing_spare")
    node.call("install")
    (node.home / "spare/lib/ssl.py").write_text("damaged by a power cut")
    assert "does not run: SyntaxError" in node.call("explain_missing_spare")
    (node.library / "this.py").write_text("# a security update")
    node.call("install")
    assert (node.home / "spare/lib/this.py").read_text() == "# a security update"
    node.python.unlink()
    node.check_command()


def test_without_a_working_copy_the_command_prints_a_line_that_repairs_it(node: Node, tmp_path: Path) -> None:
    shutil.rmtree(tmp_path / "old")
    (node.home / "spare/lib/ssl.py").write_text("raise ImportError('libssl.so.3: cannot open shared object file')")
    failed = node.run("--version")
    # Status 2 ends systemd's restarts.
    assert (failed.returncode, failed.stdout) == (2, "")
    (line,) = failed.stderr.splitlines()
    shell, script = shlex.split(line.partition("run as root: ")[2])

    done = node.machine.run(shell=f"/bin/{shell}", text=Path(script).read_text())
    assert done.returncode == 0, done.stderr
    assert node.machine.list_changes() == [
        "install python3-pip",
        "pip quart>=0.20 within quart<=0.23.1",
        "hivemind admin install-service --config /etc/hivemind/config.yaml",
    ]
    node.check_command()
    assert (node.command.resolve().parent.parent / "spare/python").exists()


def test_a_folder_without_an_installation_is_refused(tmp_path: Path) -> None:
    with pytest.raises(unpack.InstallError, match="expected an archive or an installation"):
        unpack.repack(tmp_path)
