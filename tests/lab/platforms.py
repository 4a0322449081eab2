"""Programs of other platforms than the lab's: those of the newest server images, and Python on arm64."""

import json
import shutil
import sys
from pathlib import Path

from tests.lab.commands import run
from tests.lab.debian import Machine
from tests.lab.engines import RELEASES, copy_program, unpack_package

_DOCKER = RELEASES["docker-28-containerd"]
_DOCKER_UNIT = (
    "[Service]\nExecStart=\nExecStart=/usr/local/bin/dockerd -H fd:// --containerd=/run/containerd/containerd.sock\n"
)
_CONTAINERD_UNIT = "[Service]\nExecStart=\nExecStart=/usr/local/bin/containerd\n"
_DOWNLOAD_FOR_ARM64 = """
import pathlib, platform, sys
from hivemind.installation import interpreter
platform.machine = lambda: "aarch64"
interpreter.download(pathlib.Path(sys.argv[1]))
"""


def _unpack_newest() -> Path:
    return unpack_package("forky", "python3.14-venv", "haproxy", "rust-coreutils")


def list_newest_folders() -> list[Path]:
    """Return the folders that a machine must share for `install_newest`."""
    return [_unpack_newest(), *filter(None, [_DOCKER.root()])]


def install_newest(machine: Machine) -> None:
    """Put Python 3.14, HAProxy 3.2 and Rust coreutils first on a machine's PATH.

    Debian's Docker is installed for its services, which run Docker 28 with the containerd image store.
    """
    packages, local = _unpack_newest(), machine.root / "usr/local"
    _copy_python(packages, "python3.14", local)
    shutil.copytree(packages / "usr/share/python-wheels", machine.root / "usr/share/python-wheels")
    copy_program(packages, "haproxy", local / "sbin")
    copy_program(packages, "coreutils", local / "bin")
    for program in (packages / "usr/lib/cargo/bin/coreutils").iterdir():
        (local / "bin" / program.name).symlink_to("coreutils")
    files = {
        "docker/daemon.json": json.dumps({"features": {"containerd-snapshotter": True}}),
        "systemd/system/docker.service.d/newest.conf": _DOCKER_UNIT,
        "systemd/system/containerd.service.d/newest.conf": _CONTAINERD_UNIT,
    }
    for name, text in files.items():
        (file := machine.root / "etc" / name).parent.mkdir(parents=True, exist_ok=True)
        file.write_text(text)
    shutil.copytree(str(_DOCKER.programs()), local / "bin", dirs_exist_ok=True)
    machine.shell("apt-get install -y --no-install-recommends docker.io")


def download_arm64_python(prefix: Path) -> Path:
    """Return the private interpreter for arm64 in `prefix`. It runs only after the words of `make_arm64_launcher`."""
    run([*make_arm64_launcher(), sys.executable, "-c", _DOWNLOAD_FOR_ARM64, prefix])
    return prefix / "bin/python3"


def make_arm64_launcher() -> list[str]:
    """Return the start of a command line whose arm64 programs QEMU emulates, as an ordinary user.

    The format is registered in a user namespace, which needs Linux 6.7, and leaves this machine's formats alone.
    """
    qemu, formats = unpack_package("trixie", "qemu-user"), "/proc/sys/fs/binfmt_misc"
    rule = (qemu / "usr/share/qemu/binfmt.d/qemu-aarch64.conf").read_text().replace(":/usr/", f":{qemu}/usr/")
    script = f'mount -t binfmt_misc none {formats} && printf %s "$0" >{formats}/register && exec "$@"'
    as_user = ("unshare", "--map-user=1000", "--map-group=1000")
    libraries = unpack_package("trixie", "libstdc++6", architecture="arm64") / "usr"
    variables = ("env", f"QEMU_LD_PREFIX={libraries}")
    return ["unshare", "--map-root-user", "--mount", "sh", "-c", script, rule, *as_user, *variables]


def _copy_python(packages: Path, name: str, prefix: Path) -> Path:
    python = copy_program(packages, name, prefix / "bin")
    python.with_name("python3").symlink_to(name)
    shutil.copytree(packages / "usr/lib" / name, prefix / "lib" / name, ignore_dangling_symlinks=True)
    return python
