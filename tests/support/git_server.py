"""A bare git repository that is served over HTTPS, by git's own `http-backend`."""

import base64
import datetime
import ipaddress
import json
import os
import secrets
import ssl
import subprocess
import threading
from collections.abc import Mapping
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from types import TracebackType
from typing import Self

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat
from cryptography.x509.oid import NameOID

needs_lfs = pytest.mark.needs("git-lfs")

_AUTHOR = {
    "GIT_AUTHOR_NAME": "Ann",
    "GIT_AUTHOR_EMAIL": "ann@example.com",
    "GIT_COMMITTER_NAME": "Ann",
    "GIT_COMMITTER_EMAIL": "ann@example.com",
    "GIT_CONFIG_GLOBAL": os.devnull,
    "GIT_CONFIG_NOSYSTEM": "1",
}


class GitServer:
    """`url` is that of the repository. `certificate` is the file for GIT_SSL_CAINFO.

    What is asked for under `MOVED` is redirected to the same path without it, at the server `moved_to` if that is set.

    With a `login`, such as ``ann:secret``, the repository is private. A second server in the same folder has the same
    certificate and a new repository.

    It is an LFS server, too, for the files of `track_in_lfs`. `lfs_url` is where it says that their contents are, and
    `logins` has the header Authorization of each request.
    """

    CERTIFICATE = "certificate.pem"
    MOVED = "/moved"

    def __init__(self, folder: Path, *, login: str = "", address: str = "127.0.0.1", hashes: str = "sha1") -> None:
        name = secrets.token_hex(4)
        self._bare, self._work = folder / f"{name}.git", folder / name
        self._git(folder, "init", "--quiet", "--bare", f"--object-format={hashes}", "-b", "main", str(self._bare))
        self._git(folder, "init", "--quiet", f"--object-format={hashes}", "-b", "main", str(self._work))
        self.certificate = folder / self.CERTIFICATE
        key = folder / "key.pem"
        if not key.exists():
            write_certificate(self.certificate, key, address)
        self.moved_to = ""
        self.logins: list[str | None] = []
        self.lfs_objects = self._work / ".git" / "lfs" / "objects"
        self._server = ThreadingHTTPServer((address, 0), _handler(folder, login, self))
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(self.certificate, key)
        self._server.socket = context.wrap_socket(self._server.socket, server_side=True)
        self.url = f"https://{address}:{self._server.server_port}/{self._bare.name}"
        self.lfs_url = f"{self.url}/info/lfs/objects"

    def __enter__(self) -> Self:
        threading.Thread(target=self._server.serve_forever, args=(0.05,), daemon=True).start()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.stop()

    def stop(self) -> None:
        self._server.shutdown()
        self._server.server_close()

    def push(self, message: str, files: Mapping[str, str | None]) -> str:
        """Commit `files` to the branch main; None deletes one. Returns the commit's hash."""
        for name, text in files.items():
            path = self._work / name
            path.parent.mkdir(parents=True, exist_ok=True)
            if text is None:
                path.unlink()
            else:
                path.write_text(text)
        self._git(self._work, "add", "--all")
        self._git(self._work, "commit", "--quiet", "-m", message)
        self._git(self._work, "push", "--quiet", "--no-verify", "--force", str(self._bare), "main")
        return self._git(self._work, "rev-parse", "HEAD").strip()

    def clone(self, folder: Path) -> None:
        """Make a working copy in `folder`, from which `git push` changes the served repository."""
        self._git(folder.parent, "clone", "--quiet", str(self._bare), str(folder))

    def add_default_branch(self, name: str, *, keeps_main: bool) -> None:
        """Create a branch from main, and let HEAD name it."""
        self._git(self._bare, "branch", "--copy" if keeps_main else "--move", "main", name)
        self._git(self._bare, "symbolic-ref", "HEAD", f"refs/heads/{name}")

    def rewind(self) -> None:
        """Drop the newest commit. The next push is then a force push."""
        self._git(self._work, "reset", "--quiet", "--hard", "HEAD~")

    def add_submodule(self, path: str, url: str, commit: str, **settings: str) -> None:
        """Add a submodule to the next commit, or change it."""
        for key, value in {"path": path, "url": url, **settings}.items():
            self._git(self._work, "config", "--file", ".gitmodules", f"submodule.{path}.{key}", value)
        (self._work / path).mkdir(parents=True, exist_ok=True)
        self._git(self._work, "update-index", "--add", "--cacheinfo", f"160000,{commit},{path}")

    def add_link(self, name: str, target: Path) -> None:
        """Add a symbolic link to the next commit."""
        (self._work / name).symlink_to(target)

    def track_in_lfs(self, pattern: str) -> None:
        """Have git-lfs store the files that match `pattern` from now on."""
        self._git(self._work, "lfs", "install", "--local")
        self._git(self._work, "lfs", "track", pattern)

    def tag(self, name: str) -> None:
        """Give the newest commit an annotated tag."""
        self._git(self._work, "tag", "-a", "-m", name, name)
        self._git(self._work, "push", "--quiet", "--no-verify", str(self._bare), name)

    def _git(self, folder: Path, *arguments: str) -> str:
        command = ["git", *arguments]
        return subprocess.run(
            command, cwd=folder, env={**os.environ, **_AUTHOR}, check=True, capture_output=True, text=True
        ).stdout


def _handler(folder: Path, login: str, git: GitServer) -> type[BaseHTTPRequestHandler]:
    class Handler(BaseHTTPRequestHandler):
        """Runs git's program by the rules of CGI (RFC 3875)."""

        def do_GET(self) -> None:
            self._respond(b"")

        def do_POST(self) -> None:
            self._respond(self.rfile.read(int(self.headers.get("Content-Length", 0))))

        def _respond(self, body: bytes) -> None:
            git.logins.append(self.headers.get("Authorization"))
            expected = f"Basic {base64.b64encode(login.encode()).decode()}"
            if login and self.headers.get("Authorization") != expected:
                self.send_response(401)
                self.send_header("WWW-Authenticate", 'Basic realm="git"')
                self.send_header("Content-Length", "0")
                self.end_headers()
                return
            if self.path.startswith(GitServer.MOVED):
                self.send_response(301)
                self.send_header("Location", git.moved_to + self.path.removeprefix(GitServer.MOVED))
                self.send_header("Content-Length", "0")
                self.end_headers()
                return
            if "/info/lfs/objects/" in self.path:
                self._respond_lfs(body)
                return
            path, _, query = self.path.partition("?")
            environment = {
                **os.environ,
                "GIT_PROJECT_ROOT": str(folder),
                "GIT_HTTP_EXPORT_ALL": "1",
                "GIT_PROTOCOL": self.headers.get("Git-Protocol", ""),
                "REQUEST_METHOD": self.command,
                "PATH_INFO": path,
                "QUERY_STRING": query,
                "CONTENT_TYPE": self.headers.get("Content-Type", ""),
                "CONTENT_LENGTH": str(len(body)),
                "HTTP_CONTENT_ENCODING": self.headers.get("Content-Encoding", ""),
            }
            done = subprocess.run(["git", "http-backend"], input=body, env=environment, capture_output=True, check=True)
            head, _, content = done.stdout.partition(b"\r\n\r\n")
            headers = dict(line.split(": ", 1) for line in head.decode().split("\r\n"))
            self.send_response(int(headers.pop("Status", "200").split()[0]))
            for name, value in headers.items():
                self.send_header(name, value)
            # Without the length, GnuTLS misses an orderly end of the connection.
            self.send_header("Content-Length", str(len(content)))
            self.end_headers()
            self.wfile.write(content)

        def _respond_lfs(self, body: bytes) -> None:
            """Answer by the Batch API and the Basic Transfer API, for all repositories in the folder."""
            stored = {path.name: path for path in folder.glob("*/.git/lfs/objects/*/*/*")}
            if self.path.endswith("/batch"):
                objects = [
                    {**item, "actions": {"download": {"href": f"{git.lfs_url}/{item['oid']}"}}}
                    if item["oid"] in stored
                    else {**item, "error": {"code": 404, "message": "Object does not exist"}}
                    for item in json.loads(body)["objects"]
                ]
                content = json.dumps({"objects": objects}).encode()
            else:
                content = stored[self.path.rpartition("/")[2]].read_bytes()
            self.send_response(200)
            self.send_header("Content-Type", "application/vnd.git-lfs+json")
            self.send_header("Content-Length", str(len(content)))
            self.end_headers()
            self.wfile.write(content)

        def log_message(self, format: str, *args: object) -> None:
            pass

    return Handler


def write_certificate(certificate: Path, key: Path, address: str) -> None:
    private = ec.generate_private_key(ec.SECP256R1())
    name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, address)])
    now, day = datetime.datetime.now(datetime.UTC), datetime.timedelta(days=1)
    builder = x509.CertificateBuilder().subject_name(name).issuer_name(name).public_key(private.public_key())
    builder = builder.serial_number(x509.random_serial_number()).not_valid_before(now - day).not_valid_after(now + day)
    builder = builder.add_extension(
        x509.SubjectAlternativeName([x509.IPAddress(ipaddress.ip_address(address))]), critical=False
    )
    builder = builder.add_extension(x509.BasicConstraints(ca=True, path_length=None), critical=True)
    certificate.write_bytes(builder.sign(private, hashes.SHA256()).public_bytes(Encoding.PEM))
    key.write_bytes(private.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()))
