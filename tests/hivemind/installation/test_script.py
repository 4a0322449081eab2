"""Tests the install script's effects on a machine. tests/integration/test_new_machine.py runs the real program."""

import compileall
import re
import shutil
import subprocess
import sys
from importlib.metadata import distributions
from pathlib import Path

import pytest

from hivemind.cli.commands.admin.restore import restore
from hivemind.config import load
from hivemind.installation.program import index, libraries
from hivemind.installation.script import script
from hivemind.installation.unpack import InstallError, unpack
from tests.hivemind.installation.machines import Machine, pack_program
from tests.support.cluster import clean_environment

TOKEN = "hm1.abc.def"


@pytest.mark.slow
@pytest.mark.parametrize("shell", [shell for shell in ("dash", "bash", "busybox") if shutil.which(shell)])
def test_a_dry_run_lists_the_steps(shell: str, tmp_path: Path) -> None:
    link = tmp_path / "sh"
    link.symlink_to(str(shutil.which(shell)))
    machine = Machine(tmp_path, "Debian 12")
    # Busybox may prefer its own df to the stand-in.
    done = machine.run("--dry-run", "--skip-checks", "--token", TOKEN, shell=str(link))
    assert done.returncode == 0, done.stderr
    assert "--no-install-recommends python3 docker.io" in done.stderr
    assert "would install: the program from /program.tar" in done.stderr
    assert "would write: /etc/hivemind/config.yaml" in done.stderr
    assert TOKEN not in done.stderr
    assert machine.list_changes() == []


def test_the_options_of_a_restore_reach_the_program_unchanged(tmp_path: Path) -> None:
    odd = """ann's  "$HOME" `id` * \\n"""
    own = [each.opts[0] for each in restore.params if each.name.startswith("s3_") or each.name in ("point", "cluster")]
    words = [word for flag in (*own, "--passphrase-file") for word in (flag, "/dev/null" if "file" in flag else odd)]
    done = Machine(tmp_path, "Debian 12").run("--dry-run", "--restore", "s3://b/p", "--rehearsal", *words)
    assert f"admin restore --rehearsal {' '.join(words)} --config /etc/hivemind/config.yaml -- s3://b/p" in done.stderr


def test_an_installed_node_keeps_its_settings(tmp_path: Path) -> None:
    machine = Machine(tmp_path, "Debian 12")
    machine.write("etc/systemd/system/hivemind.service", "")
    done = machine.run("--dry-run", "--token", TOKEN)
    assert done.returncode == 0, done.stderr
    assert "Using the settings in /etc/hivemind/config.yaml" in done.stderr


def test_a_rejoining_machine_gets_the_right_settings(tmp_path: Path) -> None:
    """The first token may have ended, and the machine may have left another cluster. Its own settings stay."""
    file = tmp_path / "config.yaml"
    for token, join in ((TOKEN, "10.0.0.1:7946"), ("hm1.ghi.jkl", "[fd00::1]:7946,10.0.0.2:7946")):
        own = f"settings={file} unit=/none engine= config= found= dry= token={token} join='{join}'; write_settings"
        text = script("http://10.0.0.1:4483", "").replace('\nmain "$@"', f"\n{own}")
        subprocess.run(["sh", "-s"], input=text, env=clean_environment(), text=True, check=True)
        config = load({}, {}, file)
        assert config.token == token
        if token == TOKEN:
            file.write_text(file.read_text() + "api_port: 4999\n")
    assert (config.join, config.api_port) == ((("fd00::1", 7946), ("10.0.0.2", 7946)), 4999)


@pytest.mark.parametrize(
    ("options", "problem"),
    [
        (["--token"], "--token: expected a value"),
        (["--token", "secret"], "--token: expected hm1."),
        (["--token", TOKEN, "--found"], "--token, --found and --config exclude each other"),
        (["--config", "/no/file"], "--config: /no/file cannot be read"),
        (["--check", "--purge"], "--check excludes --uninstall and --purge"),
        (["--rehearsal"], "expected --restore LOCATION with --rehearsal"),
        (["--restore", "s3://b"], "--restore needs --passphrase-file"),
        (["--restore", "/no/folder"], "--restore: expected a directory or s3://"),
        (["--restore", "s3://b", "--passphrase-file", "/no/file"], "--passphrase-file: /no/file cannot be read"),
        (["--restore", "s3://b", "--token", TOKEN], "--restore excludes --token"),
        (["--tokn", TOKEN], "unknown option --tokn"),
    ],
)
def test_wrong_options_are_refused(options: list[str], problem: str, tmp_path: Path) -> None:
    done = Machine(tmp_path, "Alpine").run(*options)
    assert done.returncode == 1
    assert problem in done.stderr


def test_the_packed_libraries_are_those_that_the_program_needs() -> None:
    found = libraries()
    assert {"trio", "cryptography", "h2", "cffi"} <= set(found)
    assert not {"pytest", "mypy", "hivemind"} & set(found)


def test_a_library_installed_by_an_older_pip_is_found_on_the_next_machine(tmp_path: Path) -> None:
    old = tmp_path / "old-1.2-py3.11.egg-info"
    old.mkdir()
    (old / "PKG-INFO").write_text("Metadata-Version: 1.0\nName: old\nVersion: 1.2\n")
    (old / "requires.txt").write_text("trio\n")
    for name, data in index(next(iter(distributions(path=[str(tmp_path)]))), ["old.py"]).items():
        (tmp_path / "new" / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / "new" / name).write_bytes(data)
    (tmp_path / "new/old.py").touch()  # Only files that exist are listed.
    (new,) = distributions(path=[str(tmp_path / "new")])
    assert (new.name, new.version, new.requires) == ("old", "1.2", ["trio"])
    assert "old.py" in [str(file) for file in new.files or ()]


@pytest.mark.parametrize("data", [b"", b"<html>", b"\x1f\x8b" + bytes(100)])
def test_an_archive_that_is_not_the_program_is_not_unpacked(data: bytes, tmp_path: Path) -> None:
    with pytest.raises(InstallError, match="not a Hivemind archive"):
        unpack(data, tmp_path)
    assert not list(tmp_path.iterdir())


def test_only_unchanged_modules_keep_their_bytecode(tmp_path: Path) -> None:
    old = unpack(pack_program(more_files={"program/same.py": "x = 1", "program/other.py": "x = 1"}), tmp_path)
    (tmp_path / "current").symlink_to(old.name)
    compileall.compile_dir(old / "lib", quiet=1)
    new = unpack(pack_program(more_files={"program/same.py": "x = 1", "program/other.py": "x = 2"}), tmp_path)
    command = [new / "bin/python", "-I", "-v", "-c", "import same, other; print(same.x, other.x)"]
    done = subprocess.run(command, capture_output=True, text=True, check=True)
    assert done.stdout == "1 2\n"
    assert re.findall(r"pyc matches .*/(same|other)\.py", done.stderr) == ["same"]
    (same,) = new.glob("lib/*/site-packages/same.py")
    assert same.samefile(old / same.relative_to(new))


def test_the_script_needs_only_the_standard_library() -> None:
    source = Path(__file__).parents[3] / "hivemind/installation/unpack.py"
    done = subprocess.run([sys.executable, "-I", "-S", source], capture_output=True, text=True, check=False)
    assert "not enough values to unpack" in done.stderr
