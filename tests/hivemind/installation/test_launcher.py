"""Tests which interpreter an installation gets, and that its command survives the removal of the machine's Python."""

import io
import os
import subprocess
import sys
import sysconfig
import tarfile
from pathlib import Path

import pytest

from hivemind.installation import program, unpack
from tests.hivemind.installation.machines import pack_program

pytestmark = pytest.mark.slow
_PYTHON = Path(sys.executable).resolve()
_ABI = sysconfig.get_config_var("SOABI")
_MAIN = """
import subprocess, sys
from pathlib import Path

def main():
    child = subprocess.check_output([sys.executable, "-I", "-c", "import hivemind, sys; print(sys.prefix)"], env={})
    print(*sys.argv, sys.prefix, child.decode().strip(), Path("/proc/self/comm").read_text().strip(), sep="\\n")
    print(Path(sys.executable).name)
"""
ARCHIVE = pack_program(more_files={"program/hivemind/__main__.py": _MAIN})


@pytest.fixture
def machine(tmp_path, monkeypatch):
    """The machine's own Python, whose parts a test can remove."""
    python = unpack.Python(tmp_path / "usr/python3", _ABI, sysconfig.get_python_version(), tmp_path / "usr/lib")
    (python.standard_library / "http").mkdir(parents=True)
    (python.standard_library / "os.py").touch()
    (python.standard_library / "http/client.py").touch()
    python.path.symlink_to(_PYTHON)
    monkeypatch.setattr(unpack, "_find_machine_python", lambda abi: python)
    monkeypatch.setenv("ROOT", str(tmp_path))
    return python


def ask_for_interpreter(home):
    """Also checks what the daemon relies on: its unit names `sys.argv[0]`, and its helpers run on `sys.executable`."""
    command = str(home / "bin/hivemind")
    *lines, interpreter = subprocess.check_output([command, "two words"], env={}, text=True).splitlines()
    assert lines == [command, "two words", str(home), str(home), "hivemind"]
    return interpreter


def test_the_command_prefers_the_machines_python_and_runs_whichever_part_of_it_is_removed(machine, tmp_path):
    home = unpack.unpack(ARCHIVE, tmp_path / "it's installed")
    for part in (machine.path, machine.standard_library, machine.standard_library / "http", tmp_path / "usr"):
        assert ask_for_interpreter(home) == "machine-python"
        part.rename(tmp_path / "removed")
        assert ask_for_interpreter(home) == "python"
        (tmp_path / "removed").rename(part)


def test_a_failed_download_leaves_the_machines_python_until_the_next_installation(machine, tmp_path, capsys):
    (tmp_path / "broken").mkdir()
    (tmp_path / "broken/download").touch()
    home = unpack.unpack(ARCHIVE, tmp_path / "installed")
    assert "warning: no route to the channel" in capsys.readouterr().err
    assert ask_for_interpreter(home) == "machine-python"
    assert unpack.unpack(ARCHIVE, tmp_path / "installed") == home

    (tmp_path / "broken/download").unlink()
    home = unpack.unpack(ARCHIVE, tmp_path / "installed")
    machine.path.unlink()
    assert ask_for_interpreter(home) == "python"


def test_a_python_that_another_user_could_replace_is_not_even_run(tmp_path, monkeypatch):
    command = tmp_path / f"python{sysconfig.get_python_version()}"
    command.write_text(f'#!/bin/sh\necho >{tmp_path}/ran\nexec {_PYTHON} "$@"\n')
    command.chmod(0o757)
    monkeypatch.setenv("PATH", str(tmp_path))
    assert unpack._find_machine_python(_ABI) is None
    assert not (tmp_path / "ran").exists()

    monkeypatch.setattr(unpack, "is_trusted", Path.exists)
    assert unpack._find_machine_python(_ABI).path == _PYTHON
    assert unpack._find_machine_python("cpython-399-x86_64-linux-gnu") is None


def test_only_files_of_root_outside_the_home_folders_are_trusted():
    assert unpack.is_trusted(Path("/bin/sh").resolve())
    assert not any(unpack.is_trusted(Path(name)) for name in ("/root", "/home", "/tmp", "/missing"))


def test_the_packed_interpreter_keeps_its_links_and_loses_its_bytecode(tmp_path, monkeypatch):
    source = tmp_path / "source"
    (source / "lib/__pycache__").mkdir(parents=True)
    (source / "lib/__pycache__/os.pyc").touch()
    (source / "lib/libz.so.1.3").write_text("library")
    (source / "lib/libz.so.1").symlink_to("libz.so.1.3")
    monkeypatch.setattr(program, "libraries", dict)
    monkeypatch.setattr(program, "_own_files", tuple)
    packed = io.BytesIO()
    program.pack(packed, source)
    home = unpack.unpack(_add_downloader(packed.getvalue()), tmp_path / "installed")
    assert sorted(os.listdir(home / "python/lib")) == ["libz.so.1", "libz.so.1.3"]
    assert (home / "python/lib/libz.so.1").readlink() == Path("libz.so.1.3")


def _add_downloader(data):
    """Return the archive with the stand-in program, whose downloader completes the interpreter."""
    packed = io.BytesIO(ARCHIVE)
    with tarfile.open(fileobj=packed, mode="a") as archive, tarfile.open(fileobj=io.BytesIO(data)) as source:
        for entry in source:
            if entry.name.startswith("python/"):
                archive.addfile(entry, source.extractfile(entry) if entry.isreg() else None)
    return packed.getvalue()


@pytest.mark.parametrize(
    ("name", "link"),
    [
        ("python/a", "/etc"),
        ("python/a", "../bin"),
        ("python/a", ".."),
        ("python/../a", "b"),
        ("libraries/quart.py", ""),
    ],
)
def test_an_entry_that_leaves_its_folder_or_repeats_another_is_refused(name, link, tmp_path):
    packed, entry = io.BytesIO(ARCHIVE), tarfile.TarInfo(name)
    if link:
        entry.type, entry.linkname = tarfile.SYMTYPE, link
    with tarfile.open(fileobj=packed, mode="a") as archive:
        archive.addfile(entry, io.BytesIO())
    with pytest.raises(unpack.InstallError, match=f"it has '{name}'"):
        unpack.unpack(packed.getvalue(), tmp_path)
    assert not list(tmp_path.iterdir())
