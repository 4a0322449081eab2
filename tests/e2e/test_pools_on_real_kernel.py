"""Tests pools, volume replicas and fences on Debian 13's own kernel, which may be older than this machine's.

The virtual machine gets this checkout, its Python and its packages at the same paths, and runs pytest without Docker.
"""

import shlex
import sys
import sysconfig
from pathlib import Path
from xml.etree import ElementTree

import pytest

from tests.e2e.installing import ROOT
from tests.lab.commands import run
from tests.lab.disks import System, run_inside
from tests.lab.virtual import VirtualLab, why_no_virtual_machines
from tests.tidy.sources import PACKAGES

pytestmark = [pytest.mark.lab, pytest.mark.virtual, pytest.mark.timeout(3600)]

TESTS = (
    "tests/runtime/volumes/fence/test_kernel.py",
    "tests/runtime/volumes/mirrors/test_consistent_snapshots.py",
    "tests/runtime/volumes/mirrors/test_snapshot_rounds.py",
    "tests/runtime/volumes/pool/test_btrfs.py",
    "tests/runtime/volumes/pool/test_pool.py",
    "tests/runtime/volumes/pool/test_pooled_volumes.py",
)
UNUSED = ("site-packages", "test")
"""Large folders of Python's library."""


def copy_checkout(root: Path) -> None:
    python = Path(sys.executable).resolve()
    libraries = Path(sysconfig.get_config_var("LIBDIR")).glob("libpython*.so*")
    sources = (ROOT / name for name in (*PACKAGES, "tests", "scripts", "pyproject.toml"))
    standard = [path for path in Path(sysconfig.get_path("stdlib")).iterdir() if path.name not in UNUSED]
    for path in (*python.parent.glob("python*"), *libraries, *standard, Path(sys.prefix), *sources):
        folder = root / path.parent.relative_to("/")
        folder.mkdir(parents=True, exist_ok=True)
        # With the times of the files, their compiled forms stay valid.
        run(["cp", "--archive", path, folder])
    # Debian 13 would hide a checkout in /tmp below a file system in memory.
    (root / "etc/systemd/system/tmp.mount").symlink_to("/dev/null")
    (root / "etc/tmpfiles.d/tmp.conf").symlink_to("/dev/null")
    # Compiling the modules would take the emulated processor minutes.
    run_inside(root, "env", f"--chdir={ROOT}", sys.executable, "-m", "pytest", "--collect-only", *TESTS)


def test_pools_replicas_and_fences_work() -> None:
    if reason := why_no_virtual_machines():
        pytest.skip(reason)
    with VirtualLab(1, System(installed=("btrfs-progs", "nftables")), copy_checkout) as lab:
        machine = lab.machine(1)
        print(machine.shell("uname -r; btrfs --version | head -n 1"))
        options = ["-m", "not soak and not docker", "--timeout=900", "--junitxml=/root/results.xml", "--tb=short"]
        # The newer format has no properties, which some tests record.
        options += ["-o", "junit_family=xunit1"]
        command = shlex.join([sys.executable, "-m", "pytest", *options, *TESTS])
        print(machine.shell(f"cd {shlex.quote(str(ROOT))} && {command}"))
        results = ElementTree.fromstring(machine.shell("cat /root/results.xml"))
    # Tests that cannot run are left out, which does not fail the run.
    passed = {case.get("classname") for case in results.iter("testcase") if case.find("skipped") is None}
    assert passed == {path.partition(".py")[0].replace("/", ".") for path in TESTS}
