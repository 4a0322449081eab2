"""Install Hivemind on a new machine: download the Hivemind archive from a node, verify it, and unpack it.

`install.sh` embeds this module, since the machine has only Python 3.11 or newer and its standard library.

    python3 unpack.py FOLDER SOURCE      SOURCE: an archive, the URL of a node, or an installation's folder

It prints the installation's folder under FOLDER, reusing one that has the same build for this Python. The exit code is
NEEDS_PIP if the archive's libraries do not fit this machine and pip is missing.

The download uses TLS and pins the cluster's CA: the certificate in HIVEMIND_CA, or the one whose fingerprint is in the
join token in HIVEMIND_JOIN_TOKEN. With a token, the node must also prove that it knows the token, with an HMAC-SHA-256
of the archive and a random nonce. This prevents tampering, even with an older node that has no TLS. The token itself is
never sent.
"""

from __future__ import annotations

import base64
import hashlib
import hmac
import importlib.metadata
import importlib.util
import io
import json
import os
import re
import secrets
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
from typing import Any

PROOF_HEADER = "Hivemind-Proof"
API_NAME = "api._hivemind"
"""Copied from `hivemind.client.pinning`, which this module cannot import."""
NEEDS_PIP = 3
_TIMEOUT_S = 120.0
_HANDSHAKE_S = 10.0


class InstallError(Exception):
    """The installation failed. The message is meant for the user."""


class PipMissing(InstallError):
    """The archive's libraries do not fit this machine, and its Python has no pip."""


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


def repack(home: Path) -> bytes:
    """Pack the installation in `home` without its libraries, which fit only its own Python. Raises InstallError."""
    for packages in home.glob("lib/python*/site-packages"):
        installed = {each.name: each for each in importlib.metadata.distributions(path=[str(packages)])}
        if (program := installed.pop("hivemind", None)) is None or not program.files:
            continue
        requirements = sorted(f"{name}=={each.version}" for name, each in installed.items())
        about = json.dumps({"version": program.version, "abi": packages.parent.name, "requirements": requirements})
        packed = io.BytesIO()
        with tarfile.open(fileobj=packed, mode="w", dereference=True) as archive:
            entry = tarfile.TarInfo("about.json")
            entry.size = len(about)
            archive.addfile(entry, io.BytesIO(about.encode()))
            for file in program.files:
                archive.add(packages / file, f"program/{file}")
        return packed.getvalue()
    raise InstallError(f"expected an archive or an installation of Hivemind, got the folder {home}")


def unpack(data: bytes, folder: Path) -> Path:
    """Unpack the archive and return its folder. On failure, clean up and raise InstallError."""
    abi = sysconfig.get_config_var("SOABI")
    new = folder / f".new-{os.getpid()}"
    packages = new / "lib" / f"python{sys.version_info[0]}.{sys.version_info[1]}" / "site-packages"
    # A folder works only with the Python that made it, and an upgrade of the distribution replaces that Python.
    digest = hashlib.sha256(data + f"{abi} {Path(sys.executable).resolve()}".encode()).hexdigest()
    try:
        with tarfile.open(fileobj=io.BytesIO(data)) as archive:
            about = _about(archive)
            home = folder / f"{about['version']}-{digest[:12]}"
            if home.exists():
                return home
            same = about["abi"] == abi
            if not same and importlib.util.find_spec("pip") is None:
                raise PipMissing(f"The node's libraries are for {about['abi']}, and {sys.executable} has no pip.")
            shutil.rmtree(new, ignore_errors=True)
            for entry in archive:
                top, _, name = entry.name.partition("/")
                if top == "program" or (top == "libraries" and same):
                    _write(archive, entry, packages, name)
                    _reuse_bytecode(folder / "current" / packages.relative_to(new) / name, packages / name)
        if not same:
            _get_libraries(about["requirements"], packages, built_for=about["abi"])
        _make_command(new, home)
        new.rename(home)
    except (tarfile.TarError, EOFError, KeyError, ValueError) as error:
        raise InstallError(f"this is not a Hivemind archive: {error}") from error
    finally:
        shutil.rmtree(new, ignore_errors=True)
    return home


def _about(archive: tarfile.TarFile) -> dict[str, Any]:
    file = archive.extractfile("about.json")
    about = json.load(file) if file is not None else None
    if not isinstance(about, dict) or not re.fullmatch(r"[\w.+-]+", about["version"]):
        raise ValueError("about.json is damaged")
    return about


def _write(archive: tarfile.TarFile, entry: tarfile.TarInfo, folder: Path, name: str) -> None:
    path = PurePosixPath(name)
    file = archive.extractfile(entry) if entry.isreg() else None
    if file is None or path.is_absolute() or ".." in path.parts:
        raise ValueError(f"it has {entry.name!r}")
    target = folder / path
    target.parent.mkdir(parents=True, exist_ok=True)
    target.write_bytes(file.read())
    target.chmod(0o755 if entry.mode & 0o100 else 0o644)


def _reuse_bytecode(old: Path, new: Path) -> None:
    """Copy the bytecode of an unchanged module, to avoid recompiling it."""
    cached = Path("__pycache__", f"{new.stem}.{sys.implementation.cache_tag}.pyc")
    if new.suffix == ".py" and old.exists() and (old.parent / cached).exists() and old.read_bytes() == new.read_bytes():
        (new.parent / cached).parent.mkdir(exist_ok=True)
        shutil.copyfile(old.parent / cached, new.parent / cached)
        # Bytecode is valid only if its source has the same mtime.
        os.utime(new, ns=(old.stat().st_atime_ns, old.stat().st_mtime_ns))


def _get_libraries(releases: list[str], packages: Path, *, built_for: str) -> None:
    """Install the requirements with pip, for a Python or architecture that differs from the node's.

    `releases` lists the node's library versions (NAME==VERSION). They are only used as upper bounds, because an older
    Python needs extra libraries, and older versions of some libraries.
    """
    print(f"The node's libraries are for {built_for}: pip gets those for this machine.", file=sys.stderr)
    (program,) = importlib.metadata.distributions(path=[str(packages)])
    wanted = [text for text in program.requires or () if not re.search(r"\bextra\s*==", text)]
    with tempfile.NamedTemporaryFile("w", suffix=".txt") as bounds:
        print(*(release.replace("==", "<=") for release in releases), sep="\n", file=bounds, flush=True)
        options = ["--quiet", "--root-user-action=ignore", "--no-compile", "--no-warn-conflicts", "--prefer-binary"]
        places = ["--constraint", bounds.name, "--target", str(packages)]
        command = [sys.executable, "-m", "pip", "install", *options, *places, *wanted]
        done = subprocess.run(command, stdin=subprocess.DEVNULL, stdout=sys.stderr, check=False)
    if done.returncode != 0:
        raise InstallError(
            "pip cannot install the libraries. This machine must reach PyPI, or have the node's Python and processor"
            f" ({built_for})"
        )


def _make_command(new: Path, home: Path) -> None:
    """Create a venv-like environment with the command `bin/hivemind`, which `launcher.py` later replaces."""
    python = Path(sys.executable).resolve()
    (new / "bin").mkdir()
    (new / "bin/python").symlink_to(python)
    (new / "pyvenv.cfg").write_text(f"home = {python.parent}\ninclude-system-site-packages = false\n")
    command = new / "bin/hivemind"
    command.write_text(f"#!{home}/bin/python\nfrom hivemind.__main__ import main\n\nmain()\n")
    command.chmod(0o755)


def main() -> None:
    folder, source = sys.argv[1:]
    token = os.environ.get("HIVEMIND_JOIN_TOKEN", "")
    ca = os.environ.get("HIVEMIND_CA", "")
    try:
        if source.startswith(("http://", "https://")):
            data = download(source, token, ca)
        else:
            data = repack(Path(source)) if Path(source).is_dir() else Path(source).read_bytes()
        print(unpack(data, Path(folder)))
    except PipMissing as error:
        print(error, file=sys.stderr)
        sys.exit(NEEDS_PIP)
    except (InstallError, OSError) as error:
        sys.exit(f"error: {error}")


if __name__ == "__main__":
    main()
