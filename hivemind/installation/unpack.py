"""Install Hivemind on a new machine: download the Hivemind archive from a node, verify it, and unpack it.

`install.sh` embeds this module, since the machine has only Python 3.11 or newer and its standard library.

    python3 unpack.py FOLDER SOURCE      SOURCE: an archive, or the URL of a node

It prints the version's folder under FOLDER, reusing one that has the same build. The exit code is NEEDS_PIP if the
archive has no interpreter for this machine, and pip is missing. A version's folder is a virtual environment:

- `python/`: the private interpreter, unless it could be neither unpacked nor downloaded
- `bin/python`: a link to that interpreter, or else to the machine's
- `bin/machine-python`: a link to the machine's own Python, if it has the same version
- `bin/hivemind`: the command. It prefers the machine's Python, whose OpenSSL the distribution updates.

The download uses TLS and pins the cluster's CA: the certificate in HIVEMIND_CA, or the one whose fingerprint is in the
join token in HIVEMIND_JOIN_TOKEN. With a token, the node must also prove that it knows the token, with an HMAC-SHA-256
of the archive and a random nonce. This prevents tampering, even with an older node that has no TLS. The token itself is
never sent.
"""

import base64
import hashlib
import hmac
import io
import json
import os
import re
import secrets
import shlex
import shutil
import socket
import ssl
import subprocess
import sys
import sysconfig
import tarfile
import tempfile
import urllib.error
import urllib.parse
import urllib.request
from pathlib import Path, PurePosixPath
from typing import Any, NamedTuple

PROOF_HEADER = "Hivemind-Proof"
API_NAME = "api._hivemind"
"""Copied from `hivemind.client.pinning`, which this module cannot import."""
NEEDS_PIP = 3
"""Copied from `interpreter.py`."""
_TIMEOUT_S = 120.0
_HANDSHAKE_S = 10.0
_DOWNLOADER = "hivemind/installation/interpreter"
"""The start of the paths of `interpreter.py` and its lock files."""
_HOME_FOLDERS = ("/home", "/root", "/var/home", "/var/roothome")
_DESCRIBE_PYTHON = """
import compression.zstd, ctypes, hashlib, sqlite3, ssl, sys, sysconfig, zlib
assert sys.version_info.releaselevel == "final"
print(sys.executable, sysconfig.get_config_var("SOABI"), sysconfig.get_python_version(), sep="\\n")
print(sysconfig.get_path("stdlib"))
"""
"""Fails on a Python that was built without a module that Hivemind needs."""
# The shell runs the lines that Python reads as a string.
_COMMAND = """\
#!/bin/sh
'''true'
{choices}
echo 'hivemind: its Python was removed from this machine. Install Hivemind again: its data and settings stay.' >&2
exit 2
'''
import os

from hivemind.__main__ import main

# Without this, `ps` and the kernel's log would name the interpreter.
if os.access("/proc/self/comm", os.W_OK):
    with open("/proc/self/comm", "w") as name:
        name.write("hivemind")
main()
"""


class InstallError(Exception):
    """The installation failed. The message is meant for the user."""


class PipMissing(InstallError):
    """The interpreter must be downloaded, and this Python has no pip."""


class Python(NamedTuple):
    """An interpreter that runs on this machine. `abi` names the compiled libraries that fit it."""

    path: Path
    abi: str
    version: str
    standard_library: Path


def proof(secret_hash: str, *, nonce: str, digest: str) -> str:
    """Compute the HMAC with which a node proves that it knows the join token's secret.

    Args:
        secret_hash: the hex SHA-256 of that secret, as stored in the cluster's state.
        digest: the hex SHA-256 of the archive.
    """
    return hmac.new(secret_hash.encode(), f"hivemind program 1 {nonce} {digest}".encode(), "sha256").hexdigest()


class _PinnedContext(ssl.SSLContext):
    """An SSL context that verifies `API_NAME` instead of the host name."""

    def wrap_socket(self, sock: socket.socket, *args: Any, **options: Any) -> ssl.SSLSocket:
        return super().wrap_socket(sock, *args, **{**options, "server_hostname": API_NAME})


def _find_ca(server: str, token: str) -> str:
    """Return the CA certificate (PEM) that `server` presents, if it matches the token's fingerprint, else ""."""
    url, context = urllib.parse.urlsplit(server), _PinnedContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    try:
        with socket.create_connection((url.hostname, url.port or 443), _HANDSHAKE_S) as plain:
            tls: Any = context.wrap_socket(plain)
            with tls:
                # Before Python 3.13, only the inner object has this method.
                chain: list[str] = [each.public_bytes() for each in tls._sslobj.get_unverified_chain() or ()]
    except (OSError, ValueError):
        return ""
    for pem in chain:
        digest = hashlib.sha256(ssl.PEM_cert_to_DER_cert(pem)).digest()
        if f".{base64.b32encode(digest).decode().rstrip('=').lower()}." in token:
            return pem
    return ""


def _open(server: str, path: str, token: str, ca: str) -> Any:
    """Send a GET request and return the response. Raises OSError."""
    if ca := ca or (token and _find_ca(server, token)):
        pinned = _PinnedContext(ssl.PROTOCOL_TLS_CLIENT)
        pinned.load_verify_locations(cadata=ca)
        try:
            return urllib.request.urlopen(f"https:{server.partition(':')[2]}{path}", timeout=_TIMEOUT_S, context=pinned)
        except urllib.error.URLError as error:
            # A reverse proxy in front of the node uses another CA.
            if not (server.startswith("https:") and isinstance(error.reason, ssl.SSLCertVerificationError)):
                raise
    if server.startswith("http:"):
        checked = "the join token verifies the download" if token else "the download is not verified"
        print(f"warning: Hivemind is downloaded without TLS; {checked}", file=sys.stderr)
    # With a token, the HMAC verifies the download, so an unknown CA is acceptable.
    context = ssl._create_unverified_context() if token else None
    return urllib.request.urlopen(f"{server}{path}", timeout=_TIMEOUT_S, context=context)


def download(server: str, token: str, ca: str = "") -> bytes:
    """Download the archive. `ca` is the cluster's CA certificate (PEM), if known. Raises InstallError."""
    nonce = secrets.token_hex(16)
    try:
        with _open(server, f"/install/program?nonce={nonce}", token, ca) as answer:
            data: bytes = answer.read()
            proofs = (answer.headers.get(PROOF_HEADER) or "").split()
    except OSError as error:
        raise InstallError(f"the download from {server} failed: {error}") from error
    if token:
        secret_hash = hashlib.sha256(token.strip().rpartition(".")[2].encode()).hexdigest()
        if proof(secret_hash, nonce=nonce, digest=hashlib.sha256(data).hexdigest()) not in proofs:
            raise InstallError(
                f"{server} does not know the join token, or its response was altered in transit."
                " `hivemind cluster token` on a node prints the token"
            )
    return data


def unpack(data: bytes, folder: Path) -> Path:
    """Unpack the archive and return its folder. On failure, clean up and raise InstallError."""
    new = folder / f".new-{os.getpid()}"
    try:
        with tarfile.open(fileobj=io.BytesIO(data)) as archive:
            about = _about(archive)
            machine = _find_machine_python(about["abi"])
            digest = hashlib.sha256(data + repr(machine).encode()).hexdigest()
            home = folder / f"{about['version']}-{digest[:12]}"
            if _describe_python(home / "bin/python"):
                return home
            shutil.rmtree(new, ignore_errors=True)
            (new / "bin").mkdir(parents=True)
            python = _provide_python(archive, new, about["abi"], machine)
            if python == machine:
                # With another name, the next installation tries the download again.
                home = home.with_name(f"{home.name}-bare")
                if home.exists():
                    return home
            packages = Path("lib", f"python{python.version}", "site-packages")
            _extract(archive, "program", new, packages)
            _make_command(new, home, python, machine)
            if python.abi == about["abi"]:
                _extract(archive, "libraries", new, packages)
            else:
                _get_libraries(about["requirements"], new, packages, built_for=about["abi"])
        # An earlier installation of this build has lost its interpreter.
        shutil.rmtree(home, ignore_errors=True)
        new.rename(home)
    except (tarfile.TarError, EOFError, KeyError, ValueError) as error:
        raise InstallError(f"this is not a Hivemind archive: {error}") from error
    finally:
        shutil.rmtree(new, ignore_errors=True)
    return home


def _describe_python(path: Path) -> Python | None:
    """Return the interpreter's description, or None if it cannot run Hivemind."""
    try:
        done = subprocess.run([path, "-I", "-S", "-B", "-c", _DESCRIBE_PYTHON], capture_output=True, text=True)
    except OSError:
        return None
    if done.returncode != 0:
        return None
    executable, abi, version, standard_library = done.stdout.splitlines()
    return Python(Path(executable), abi, version, Path(standard_library))


def _find_machine_python(abi: str) -> Python | None:
    """Return the machine's Python of the version in `abi`, if it has one that a service may run."""
    minor = abi.split("-")[1].removeprefix("3")
    for name in (f"python3.{minor}", "python3"):
        for folder in os.get_exec_path():
            path = Path(folder, name).resolve()
            python = _describe_python(path) if is_trusted(path) else None
            if python is None or python.version != f"3.{minor}":
                continue
            # The command may be a script that starts another one.
            if is_trusted(python.path.resolve()) and is_trusted(python.standard_library.resolve()):
                return python._replace(path=python.path.resolve())
    return None


def is_trusted(path: Path) -> bool:
    """Return whether only root can change the resolved `path`, and it is outside the home folders."""
    if not path.exists() or any(path.is_relative_to(home) for home in _HOME_FOLDERS):
        return False
    statuses = [each.stat() for each in (path, *path.parents)]
    for status in statuses:
        others_may_write = status.st_mode & 0o002 or (status.st_mode & 0o020 and status.st_gid != 0)
        if status.st_uid != 0 or others_may_write:
            return False
    return True


def _provide_python(archive: tarfile.TarFile, new: Path, abi: str, machine: Python | None) -> Python:
    """Return the archive's interpreter, or else a downloaded one, or else `machine`. Raises InstallError."""
    private = new / "python/bin/python3"
    if abi.split("-")[2:] == sysconfig.get_config_var("SOABI").split("-")[2:]:
        _extract(archive, "python", new, Path("python"))
    problem = "" if private.exists() else _download_python(archive, new / "python")
    if python := _describe_python(private):
        return python
    shutil.rmtree(new / "python", ignore_errors=True)
    problem = problem or "The private interpreter does not run on this machine"
    if machine is None:
        raise InstallError(
            f"{problem}\nThis machine has no Python for Hivemind ({abi}). Give it access to the internet, or pass"
            " --program with the address or the archive of a node that has the same processor"
        )
    print(f"warning: {problem}\nHivemind depends on {machine.path}", file=sys.stderr)
    return machine


def _download_python(archive: tarfile.TarFile, target: Path) -> str:
    """Run the archive's own downloader, and return why it failed, or "". Raises PipMissing."""
    print("The archive has no Python for this machine: downloading one.", file=sys.stderr)
    with tempfile.TemporaryDirectory(dir=target.parent) as name:
        for entry in archive:
            if entry.name.startswith(f"program/{_DOWNLOADER}"):
                _write(archive, entry, Path(name, PurePosixPath(entry.name).name), None)
        command = [sys.executable, "-I", f"{name}/interpreter.py", "--into", str(target)]
        done = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True)
    if done.returncode == NEEDS_PIP:
        raise PipMissing(f"The download needs pip, and {sys.executable} has none.")
    return done.stderr.strip() if done.returncode != 0 else ""


def _about(archive: tarfile.TarFile) -> dict[str, Any]:
    file = archive.extractfile("about.json")
    about = json.load(file) if file is not None else None
    if not isinstance(about, dict) or not re.fullmatch(r"[\w.+-]+", about["version"]):
        raise ValueError("about.json is damaged")
    if not re.fullmatch(r"cpython-3\w+-[\w-]+", about["abi"]):
        raise ValueError("about.json names no Python")
    return about


def _extract(archive: tarfile.TarFile, top: str, new: Path, place: Path) -> None:
    """Write the archive's folder `top` to `place` in the new version's folder."""
    target, current = new / place, new.parent / "current" / place
    for entry in archive:
        first, _, name = entry.name.partition("/")
        if first != top:
            continue
        if name.startswith("/") or ".." in name.split("/"):
            raise ValueError(f"it has {entry.name!r}")
        _write(archive, entry, target / name, current / name)


def _write(archive: tarfile.TarFile, entry: tarfile.TarInfo, target: Path, old: Path | None) -> None:
    """Write a file, or a link to a file beside it. If `old` is equal, share it and its bytecode instead."""
    target.parent.mkdir(parents=True, exist_ok=True)
    if entry.issym() and re.fullmatch(r"\w[\w.+-]*", entry.linkname):
        target.symlink_to(entry.linkname)
        return
    file = archive.extractfile(entry) if entry.isreg() else None
    # Writing a path twice would change a file that the running version shares.
    if file is None or os.path.lexists(target):
        raise ValueError(f"it has {entry.name!r}")
    data, mode = file.read(), 0o755 if entry.mode & 0o100 else 0o644
    if old is None or not _is_equal(old, data, mode):
        target.write_bytes(data)
        target.chmod(mode)
        return
    target.hardlink_to(old)
    if target.suffix == ".py":
        for bytecode in (old.parent / "__pycache__").glob(f"{old.stem}.*.pyc"):
            (target.parent / "__pycache__").mkdir(exist_ok=True)
            (target.parent / "__pycache__" / bytecode.name).hardlink_to(bytecode)


def _is_equal(path: Path, data: bytes, mode: int) -> bool:
    if path.is_symlink() or not path.is_file():
        return False
    return path.stat().st_mode & 0o777 == mode and path.read_bytes() == data


def _get_libraries(releases: list[str], new: Path, packages: Path, *, built_for: str) -> None:
    """Install the node's releases of the libraries (NAME==VERSION) with pip, for another processor or Python."""
    print(f"The node's libraries are for {built_for}: pip gets those for this machine.", file=sys.stderr)
    pip = [str(new / "bin/python"), "-I", str(new / packages / f"{_DOWNLOADER}.py"), "--pip"]
    options = ["--quiet", "--root-user-action=ignore", "--no-compile", "--no-deps", "--target", str(new / packages)]
    done = subprocess.run([*pip, "install", *options, *releases], stdin=subprocess.DEVNULL, stdout=sys.stderr)
    if done.returncode != 0:
        raise InstallError(
            "pip cannot install the libraries. This machine must reach PyPI, or get the program from a node with the"
            f" same processor, by --program. This one is for {built_for}"
        )


def _make_command(new: Path, home: Path, python: Python, machine: Python | None) -> None:
    """Create the virtual environment's links and its command, which chooses an interpreter at each start."""
    # Without the key `home`, each interpreter finds its own standard library.
    (new / "pyvenv.cfg").write_text("include-system-site-packages = false\n")
    choices = []
    if machine is not None and machine.abi == python.abi:
        (new / "bin/machine-python").symlink_to(machine.path)
        # Debian has os.py and http/ in different packages.
        modules = [machine.standard_library / name for name in ("os.py", "http/client.py")]
        choices.append(_format_choice(home / "bin/machine-python", *modules))
    if python == machine:
        (new / "bin/python").symlink_to(python.path)
    else:
        (new / "bin/python").symlink_to("../python/bin/python3")
        choices.append(_format_choice(home / "bin/python"))
    command = new / "bin/hivemind"
    command.write_text(_COMMAND.format(choices="\n".join(choices)))
    command.chmod(0o755)


def _format_choice(python: Path, *needed: Path) -> str:
    """Return a line of shell that runs the command on `python`, if that and the `needed` files exist."""
    tests = " && ".join(f"[ -e {shlex.quote(str(path))} ]" for path in (python, *needed))
    return f'if {tests}; then exec {shlex.quote(str(python))} "$0" "$@"; fi'


def main() -> None:
    folder, source = sys.argv[1:]
    # Every user of the machine runs the command.
    os.umask(0o022)
    token = os.environ.get("HIVEMIND_JOIN_TOKEN", "")
    ca = os.environ.get("HIVEMIND_CA", "")
    try:
        is_file = not source.startswith(("http://", "https://"))
        data = Path(source).read_bytes() if is_file else download(source, token, ca)
        print(unpack(data, Path(folder)))
    except PipMissing as error:
        print(error, file=sys.stderr)
        sys.exit(NEEDS_PIP)
    except (InstallError, OSError) as error:
        sys.exit(f"error: {error}")


if __name__ == "__main__":
    main()
