"""Stand-ins for machines of several distributions, on which the install script really runs.

A machine is a folder: the script's paths are moved below it, and its PATH has only basic tools and stand-in programs.
Their output has the form of the real programs', and their packages behave as the distributions' do: Debian's start
their services, and RPM packages do not.
"""

import io
import json
import re
import shutil
import subprocess
import sys
import sysconfig
import tarfile
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import NamedTuple

from hivemind.installation.interpreter import NEEDS_PIP
from hivemind.installation.script import script

_TOOLS = "awk basename cat chmod cp dirname env grep head ln mkdir mv readlink rm sed sort touch tr"
_PYTHON = Path(sys.executable).resolve()
_COMMON = {"nftables": "1.0.6", "git": "2.39.5", "keepalived": "2.2.7"}
_APT = _COMMON | {"iptables": "1.8.9-2", "python3-pip": "23.0.1", "ca-certificates": "20230311", "apparmor": "3.0.8"}
_APT |= {"btrfs-progs": "6.2-1"}
_DNF = _COMMON | {"iptables-nft": "1.8.10", "podman": "5.6.0", "python3-pip": "23.3.2"}


class System(NamedTuple):
    """`offers` has the versions of the packages in the distribution's own sources."""

    manager: str
    offers: Mapping[str, str]


SYSTEMS = {
    "Debian 12": System("apt", _APT | {"python3": "3.11.2-1+b1", "docker.io": "20.10.24+dfsg1", "haproxy": "2.6.12-1"}),
    "Debian 13": System(
        "apt", _APT | {"python3": "3.13.5-1", "docker.io": "26.1.5", "docker-cli": "26.1.5", "haproxy": "3.0.11-1"}
    ),
    "Ubuntu 22.04": System("apt", _APT | {"python3": "3.10.6-1~22.04", "docker.io": "29.1.3", "haproxy": "2.4.24"}),
    "Ubuntu 24.04": System("apt", _APT | {"python3": "3.12.3-0ubuntu2", "docker.io": "29.1.3", "haproxy": "2.8.5"}),
    "Rocky 9.7": System(
        "dnf", _DNF | {"python3": "3.9.25", "python3.12": "3.12.12", "python3.12-pip": "23.2.1", "haproxy": "2.8.14"}
    ),
    "Fedora 43": System(
        "dnf", _DNF | {"python3": "3.14.0", "moby-engine": "28.5.1", "haproxy": "3.0.12", "btrfs-progs": "6.17"}
    ),
    "Alpine": System("apk", {}),
}

_PROGRAMS = {
    "id": "echo 0",
    "uname": 'if [ "$1" = -s ]; then echo Linux; else cat "$ROOT/kernel"; fi',
    "df": 'echo Filesystem 1024-blocks Used Available; echo /dev/vda 20480000 0 $(($(cat "$ROOT/free") * 1024)) 1% /',
    "ss": 'cat "$ROOT/ports/${2#--}${3##*:}" 2>/dev/null; true',
    "systemctl": """
        case $1 in
        --version) cat "$ROOT/systemd" ;;
        cat) [ -e "$ROOT/units/$2" ] ;;
        -q) [ -e "$ROOT/active/$3" ] ;;
        *)
          echo "systemctl $*" >>"$ROOT/changes"
          [ ! -e "$ROOT/broken/${3-none}" ] || exit 1
          case $1 in enable) touch "$ROOT/active/$3" ;; disable) rm -f "$ROOT/active/$3" ;; esac
        esac""",
}
_INSTALL = """
    for word; do
      case $word in -* | install) continue ;; esac
      [ -e "$ROOT/offers/$word" ] || { echo "No match for argument: $word"; exit 100; }
      echo "install $word" >>"$ROOT/changes"
      if [ -d "$ROOT/packages/$word" ]; then cp -a "$ROOT/packages/$word/." "$ROOT"; fi
    done"""
_MANAGERS = {
    "apt": {
        "apt-get": f'if [ "$2" = update ]; then touch "$ROOT/lists"; exit; fi; {_INSTALL}',
        # A new machine has no lists of packages.
        "apt-cache": """[ -e "$ROOT/lists" ] && [ -e "$ROOT/offers/$2" ] || exit 0
            printf '%s:\\n  Installed: (none)\\n  Candidate: %s\\n' "$2" "$(cat "$ROOT/offers/$2")" """,
    },
    "dnf": {"dnf": f'if [ "$2" = repoquery ]; then cat "$ROOT/offers/$7" 2>/dev/null; exit 0; fi; {_INSTALL}'},
    "apk": {},
}
_MAIN = """
import os, sys
from pathlib import Path

def main():
    root, words = Path(os.environ["ROOT"]), " ".join(sys.argv[1:])
    unit = root / "etc/systemd/system/hivemind.service"
    if words != "--version":
        print("hivemind", words, file=open(root / "changes", "a"))
    if "uninstall-service" in words:
        unit.unlink()
    elif "install-service" in words:
        unit.touch()
"""
_DOWNLOADER = f"""
import os, sys
from pathlib import Path

root = Path(os.environ.get("ROOT", "/nonexistent"))
if sys.argv[1] == "--pip":
    print("pip", *sys.argv[sys.argv.index("--target") + 2 :], file=open(root / "changes", "a"))
    sys.exit((root / "broken/pip").exists())
if (root / "needs-pip").exists() and not (root / "site/pip.py").exists():
    sys.exit({NEEDS_PIP})
if (root / "broken/download").exists():
    sys.exit("no route to the channel")
Path(sys.argv[2], "bin").mkdir(parents=True)
Path(sys.argv[2], "bin/python3").symlink_to({str(_PYTHON)!r})
"""
"""Stands in for `hivemind/installation/interpreter.py`. Its interpreter is a link to the one that runs the tests."""


def pack_program(abi: str = "", more_files: Mapping[str, str] | None = None) -> bytes:
    """An archive like that of `hivemind.installation.program`, with a program that records its commands."""
    about = {"version": "1.0", "abi": abi or sysconfig.get_config_var("SOABI"), "requirements": ["quart==0.23.1"]}
    files = {
        "about.json": json.dumps(about),
        "program/hivemind/__main__.py": _MAIN,
        "program/hivemind/config.py": "def load(*_): return type('', (), {'own_url': 'https://own'})",
        "program/hivemind/installation/interpreter.py": _DOWNLOADER,
        "libraries/quart.py": "",
        **(more_files or {}),
    }
    packed = io.BytesIO()
    with tarfile.open(fileobj=packed, mode="w") as archive:
        for name, text in files.items():
            entry = tarfile.TarInfo(name)
            entry.size = len(text.encode())
            archive.addfile(entry, io.BytesIO(text.encode()))
    return packed.getvalue()


class Machine:
    """A new machine of one of SYSTEMS, with systemd and the packages `installed`."""

    def __init__(self, root: Path, name: str, installed: Iterable[str] = ()) -> None:
        self.root = root
        system = SYSTEMS[name]
        for folder in ("bin", "run/systemd/system", "etc/systemd/system", "active", "usr/local", "var/lib"):
            (root / folder).mkdir(parents=True)
        for tool in _TOOLS.split():
            (root / "bin" / tool).symlink_to(str(shutil.which(tool)))
        for program, text in (_PROGRAMS | _MANAGERS[system.manager]).items():
            self.add_program(program, text)
        self.write("etc/os-release", f'NAME="Linux"\nPRETTY_NAME="{name}"\n')
        self.write("kernel", "6.1.0-28-amd64")
        self.write("systemd", "systemd 252 (252.38-1)\n+PAM +AUDIT")
        self.write("free", "9000")
        self.write("changes", "")
        (root / "program.tar").write_bytes(pack_program())
        for package, version in system.offers.items():
            self.offer(package, version)
        for package in installed:
            self.install(package)

    def write(self, path: str, text: str) -> Path:
        file = self.root / path
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(text)
        return file

    def add_program(self, name: str, text: str, below: str = ".") -> None:
        self.write(f"{below}/bin/{name}", f"#!/bin/sh\n{text}\n").chmod(0o755)

    def offer(self, package: str, version: str) -> None:
        self.write(f"offers/{package}", f"{version}\n")
        files = f"packages/{package}"
        match package:
            case "docker.io" | "docker-ce" | "moby-engine":
                self.add_program("dockerd", f"echo 'Docker version {version}, build 5d6db84'", files)
                self.write(f"{files}/units/docker.service", "")
                if package == "docker.io":
                    self.write(f"{files}/active/docker.service", "")
            case "podman":
                self.add_program("podman", f"echo 'podman version {version}'", files)
                self.write(f"{files}/units/podman.socket", "")
            case "btrfs-progs":
                self.add_program("mkfs.btrfs", "", files)
            case "haproxy":
                self.add_program("haproxy", f"echo 'HAProxy version {version} 2025/10/03'", files)
            case "python3" | "python3.12" if version.startswith(("3.9", "3.10")):
                self.add_program(package, f"[ $1 = --version ] && echo 'Python {version}'", files)
            case "python3" | "python3.12":
                self.add_program(package, f'exec {_PYTHON} -S "$@"', files)
            case "python3-pip" | "python3.12-pip":
                self.write(f"{files}/site/pip.py", "")
            case "keepalived":
                self.add_program("keepalived", "", files)
            case "git" | "nftables" | "iptables" | "iptables-nft":
                self.add_program({"git": "git", "nftables": "nft"}.get(package, "iptables-save"), "", files)

    def install(self, package: str) -> None:
        shutil.copytree(self.root / "packages" / package, self.root, dirs_exist_ok=True)

    def run(self, *options: str, shell: str = "/bin/sh", text: str = "") -> subprocess.CompletedProcess[str]:
        """Run the script by way of standard input, as behind curl. Its output has the paths of a real machine.

        `text` replaces the script that a node serves.
        """
        text = text or script(str(self.root / "program.tar"), "10.0.0.1:7946")
        text = re.sub(r"(?<=[ =:\"])/(?=usr/|etc/|var/|run/|lib/|sbin)", f"{self.root}/", text)
        # These are the paths that it deletes.
        for name in ("folder", "link", "settings", "data", "unit", "watcher_unit"):
            assert f"\n{name}={self.root}/" in text
        environment = {"PATH": str(self.root / "bin"), "ROOT": str(self.root)}
        command = [shell, "-s", "--", *options]
        done = subprocess.run(command, input=text, env=environment, capture_output=True, text=True, check=False)
        done.stderr = done.stderr.replace(f"{self.root}/", "/")
        return done

    def list_changes(self) -> list[str]:
        """The commands that have changed the machine, in their order."""
        return (self.root / "changes").read_text().replace(f"{self.root}/", "/").splitlines()
