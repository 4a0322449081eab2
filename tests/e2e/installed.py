"""Clusters of machines on which the install script has put this checkout, under a real systemd.

with open_cluster(3, pack_checkout(tmp_path)) as lab:
    install(lab.machine(1), write_variant(pack_checkout(tmp_path), tmp_path / "new.tar", NEWER))
    lab.machine(1).shell("hivemind node ls")
"""

import io
import os
import subprocess
import sys
import tarfile
import tomllib
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path

import pytest

from hivemind.installation import program
from hivemind.installation.method import FOLDER
from hivemind.installation.script import script
from tests.e2e.installing import ROOT
from tests.lab.commands import run
from tests.lab.debian import DebianLab, Machine, why_no_debian
from tests.support.interpreters import provide_interpreter
from tests.support.released import unpack_release
from tests.support.wheels import install_released_libraries

PASSWORD = "the password of the lab"

NEWER = {"hivemind/__init__.py": "\n# The next version.\n"}
HIGHER_LEVEL = {"consensus/log/feature_levels.py": "\nLEVEL += 1\n"}


def make_startup_fault(machine: Machine, fault: str = 'raise RuntimeError("this version is broken")') -> dict[str, str]:
    """Return the change by which a daemon runs the statement `fault` at its start, but only on `machine`."""
    return {"hivemind/node/process.py": f"\nif os.uname().nodename == {machine.name!r}:\n    {fault}\n"}


def pack_checkout(folder: Path) -> Path:
    """Return the archive of this checkout with the private interpreter. The first call packs it into `folder`."""
    archive = folder / "checkout.tar.gz"
    if not archive.exists():
        command = [sys.executable, "-m", program.__name__, "--interpreter", provide_interpreter()]
        archive.write_bytes(subprocess.run(command, cwd=ROOT, stdout=subprocess.PIPE, check=True).stdout)
    return archive


def pack_release(folder: Path, release: str) -> Path:
    """Return the archive of a released commit that has the install script, with its libraries for Python 3.11."""
    archive, libraries = folder / f"{release}.tar.gz", folder / f"{release}-libraries"
    if archive.exists():
        return archive
    sources = unpack_release(folder / release, release)
    install_released_libraries(sources, libraries)
    # Packing goes by the metadata.
    project = tomllib.loads((sources / "pyproject.toml").read_text())["project"]
    metadata = sources / f"hivemind-{project['version']}.dist-info"
    metadata.mkdir(exist_ok=True)
    needs = "".join(f"Requires-Dist: {each}\n" for each in project["dependencies"])
    (metadata / "METADATA").write_text(f"Name: hivemind\nVersion: {project['version']}\n{needs}")
    (metadata / "RECORD").write_text(f"{metadata.name}/METADATA,,\n")

    def run_python(*arguments: str) -> bytes:
        # -S hides this machine's own libraries.
        command, environment = ["/usr/bin/python3", "-S", *arguments], os.environ | {"PYTHONPATH": str(libraries)}
        return subprocess.run(command, cwd=sources, env=environment, stdout=subprocess.PIPE, check=True).stdout

    print_script = "from hivemind.installation.script import script; print(script(), end='')"
    archive.with_suffix(".sh").write_bytes(run_python("-c", print_script))
    archive.write_bytes(run_python("-m", program.__name__))
    return archive


def write_variant(archive: Path, target: Path, endings: Mapping[str, str]) -> Path:
    """Write another version of a program to `target`. `endings` has, by source file, the text to append to it."""
    left = {f"program/{name}": text.encode() for name, text in endings.items()}
    with tarfile.open(archive) as old, tarfile.open(target, "w") as new:
        for entry in old:
            if not entry.isreg():
                new.addfile(entry)
                continue
            data = old.extractfile(entry).read() + left.pop(entry.name, b"")
            entry.size = len(data)
            new.addfile(entry, io.BytesIO(data))
    assert not left
    return target


def install(machine: Machine, archive: Path, options: str = "", *, check: bool = True) -> str:
    """Run the install script with this program, and return what it prints."""
    machine.copy(archive, "/root")
    # A release is installed by its own script, which knows that version's layout.
    released = archive.with_suffix(".sh")
    (machine.root / "root/install").write_text(released.read_text() if released.exists() else script())
    return machine.shell(f"sh install --program /root/{archive.name} {options} 2>&1", check=check)


def read_daemon_python(machine: Machine) -> str:
    """Return the version of the Python that runs a machine's daemon, such as "3.11"."""
    version = "import sys; print(*sys.version_info[:2], sep='.')"
    return machine.shell(f'$(readlink /proc/$(systemctl show -P MainPID hivemind)/exe) -c "{version}"')


@contextmanager
def open_cluster(size: int, archive: Path, *, docker: bool = False, pools: bool = False) -> Iterator[DebianLab]:
    """Open a cluster whose nodes are named as its machines, and log in on each. Skips the test where it cannot run.

    Without `docker`, the nodes have the process engine. With `pools`, they can create storage pools.
    """
    if (reason := why_no_debian()) is not None:
        pytest.skip(reason)
    with DebianLab(size) as lab:
        first = lab.machine(1)
        engine = f"runtime: {'docker' if docker else 'process'}\n"
        for machine in lab.machines:
            if machine is first:
                entry = f"admin_password: {PASSWORD}\n"
            else:
                entry = f"join: {first.address}\ntoken: {_read_token(first)}\n"
                _copy_program(first, machine)
            if pools:
                machine.shell("mknod /dev/loop-control c 10 237")
            (machine.root / "root/config.yaml").write_text(f"name: {machine.name}\n{engine}{entry}")
            install(machine, archive, "--config config.yaml")
            if machine is first:
                _log_in(first)
        first.shell(f"hivemind wait --nodes {size}")
        for machine in lab.machines[1:]:
            _log_in(machine)
        yield lab


def _copy_program(source: Machine, target: Machine) -> None:
    """Spare a machine the 20 s of CPU that the script takes to unpack and compile the program."""
    folder = FOLDER.relative_to("/")
    (target.root / folder).mkdir()
    run(["cp", "-a", (source.root / folder / "current").resolve(), target.root / folder])


def _log_in(machine: Machine) -> None:
    machine.shell(f"hivemind login --password '{PASSWORD}'")


def _read_token(machine: Machine) -> str:
    return machine.shell("hivemind cluster token").split()[0]
