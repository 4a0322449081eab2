"""A real Gitea: repositories over HTTPS and SSH, webhooks, pull requests, commit statuses, and an OpenID provider."""

import os
import pwd
import shutil
import ssl
import subprocess
import tempfile
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import httpx2
from cryptography.hazmat.primitives.asymmetric import ec, ed25519
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat, PublicFormat

from hivemind.api_server.certificate import get_certificate_time
from hivemind.certificates.cluster_signed import issue_server_certificate
from hivemind.peer.ca import ClusterCA, encode_private_key_pem
from tests.support.addresses import free_addresses
from tests.support.waiting import wait_until

VARIABLE = "HIVEMIND_TEST_GITEA"
ADMIN = "ann"
PASSWORD = "correct-horse-battery"
"""The password of every user."""
_PORT, _SSH_PORT = 13000, 13022
_ACCOUNT = "nobody"
"""Runs Gitea if the tests run as root, which Gitea refuses."""


def why_no_gitea() -> str | None:
    """The reason why tests marked `gitea` cannot run here; None if they can."""
    if shutil.which(os.environ.get(VARIABLE, "")):
        return None
    return f"no Gitea ({VARIABLE} is not set; `scripts/test --full` installs it where micromamba is)"


class Gitea:
    """A server with the administrator `ADMIN`.

    Attributes:
        url: its root without a final slash, which is also the issuer of its ID tokens.
        ca: the file with the CA of its certificate, for SSL_CERT_FILE and GIT_SSL_CAINFO.
        host_key: the public key of its SSH server, as in a .pub file.
        client: is logged in as `ADMIN`, and has the base URL of the API.
    """

    def __init__(self, folder: Path, address: str) -> None:
        self.address = address
        self.url = f"https://{address}:{_PORT}"
        self.folder = folder
        self.ca = folder / "ca.pem"
        self.log = folder / "gitea.log"
        self.host_key = _write_keys(folder, address)
        verify = ssl.create_default_context(cafile=self.ca)
        self.client = httpx2.Client(
            base_url=f"{self.url}/api/v1", auth=(ADMIN, PASSWORD), verify=verify, trust_env=False, timeout=120
        )

    @property
    def environment(self) -> dict[str, str]:
        """The variables with which a daemon trusts this server."""
        return {"SSL_CERT_FILE": str(self.ca), "GIT_SSL_CAINFO": str(self.ca)}

    def call(self, method: str, path: str, body: object = None, *, user: str = ADMIN) -> Any:
        """Send a request to the API as `user`, assert its success, and return its JSON, if it has any."""
        answer = self.client.request(method, path, json=body, auth=(user, PASSWORD))
        assert answer.is_success, f"{method} {path}: {answer.status_code} {answer.text}"
        return answer.json() if answer.content else None

    def create_user(self, name: str) -> None:
        body = {"username": name, "email": f"{name}@example.com", "password": PASSWORD, "must_change_password": False}
        self.call("POST", "/admin/users", body)

    def create_token(self, name: str, scopes: Sequence[str] = ("write:repository",), *, user: str = ADMIN) -> str:
        return str(self.call("POST", f"/users/{user}/tokens", {"name": name, "scopes": scopes}, user=user)["sha1"])

    def create_team(self, organization: str, name: str, members: Sequence[str] = ()) -> int:
        """Return the id of a new team. The claim `groups` has ``organization`` and ``organization:name``."""
        if self.client.get(f"/orgs/{organization}").status_code == 404:
            self.call("POST", "/orgs", {"username": organization})
        team = self.call("POST", f"/orgs/{organization}/teams", {"name": name, "units_map": {"repo.code": "read"}})
        for member in members:
            self.add_member(team["id"], member)
        return int(team["id"])

    def add_member(self, team: int, user: str) -> None:
        self.call("PUT", f"/teams/{team}/members/{user}")

    def remove_member(self, team: int, user: str) -> None:
        self.call("DELETE", f"/teams/{team}/members/{user}")

    def create_application(self, name: str, redirect_uris: Sequence[str]) -> tuple[str, str]:
        """Return the client id and the secret of a new OAuth application."""
        body = {"name": name, "redirect_uris": redirect_uris, "confidential_client": True}
        made = self.call("POST", "/user/applications/oauth2", body)
        return made["client_id"], made["client_secret"]

    def create_repository(self, name: str, *, private: bool = True) -> GiteaRepository:
        """Return an empty repository of `ADMIN`."""
        self.call("POST", "/user/repos", {"name": name, "private": private, "default_branch": "main"})
        return GiteaRepository(self, f"{ADMIN}/{name}")


class GiteaRepository:
    """A repository at `url` and `ssh_url`, with a working copy in `work`. `path` is its path in the API."""

    def __init__(self, server: Gitea, name: str) -> None:
        self._server = server
        self.path = f"/repos/{name}"
        self.url = f"{server.url}/{name}.git"
        self.ssh_url = f"ssh://git@{server.address}:{_SSH_PORT}/{name}.git"
        self.work = server.folder / "clones" / name
        self.work.mkdir(parents=True)
        self.git("init", "--quiet", "-b", "main")

    def push(self, message: str, files: Mapping[str, str | None], *, branch: str = "main") -> str:
        """Commit `files`, of which None deletes one, and return the commit's hash. A new branch begins at main."""
        if branches := self.git("branch", "--format=%(refname:short)").split():
            self.git("checkout", "--quiet", *([branch] if branch in branches else ["-b", branch, "main"]))
        for name, text in files.items():
            path = self.work / name
            if text is None:
                path.unlink()
            else:
                path.parent.mkdir(parents=True, exist_ok=True)
                path.write_text(text)
        self.git("add", "--all")
        self.git("commit", "--quiet", "-m", message)
        self.git("push", "--quiet", self.url, branch)
        return self.git("rev-parse", "HEAD").strip()

    def add_webhook(self, url: str, secret: str, events: Sequence[str] = ("push", "pull_request")) -> None:
        config = {"url": url, "secret": secret, "content_type": "json"}
        body = {"type": "gitea", "active": True, "events": events, "config": config}
        self._server.call("POST", f"{self.path}/hooks", body)

    def add_deploy_key(self, public_key: str) -> None:
        self._server.call(
            "POST", f"{self.path}/keys", {"title": public_key[-20:], "key": public_key, "read_only": True}
        )

    def open_pull_request(self, branch: str) -> int:
        """Return the number of a new request to merge `branch` into main."""
        # Gitea records a push in the background, and an empty repository has no pull requests.
        wait_until(lambda: not self._server.call("GET", self.path)["empty"], 120, "the first push")
        body = {"title": branch, "head": branch, "base": "main"}
        return int(self._server.call("POST", f"{self.path}/pulls", body)["number"])

    def close_pull_request(self, number: int) -> None:
        self._server.call("PATCH", f"{self.path}/pulls/{number}", {"state": "closed"})

    def merge(self, number: int) -> str:
        """Merge a pull request, and return the new commit of main."""
        path = f"{self.path}/pulls/{number}/merge"
        # Gitea answers 405 while it looks for conflicts.
        wait_until(lambda: self._server.client.post(path, json={"Do": "merge"}).is_success, 120, "the merge")
        self.git("checkout", "--quiet", "main")
        self.git("pull", "--quiet", "--ff-only", self.url, "main")
        return self.git("rev-parse", "HEAD").strip()

    def read_statuses(self, commit: str) -> list[dict[str, Any]]:
        """Return the newest status of each context: `status`, `context`, `description` and `target_url`."""
        return self._server.call("GET", f"{self.path}/commits/{commit}/status")["statuses"] or []

    def git(self, *arguments: str) -> str:
        """Run git in the working copy, and return its output."""
        settings = (
            f"user.name={ADMIN}",
            f"user.email={ADMIN}@example.com",
            f"credential.helper=!printf 'username={ADMIN}\\npassword={PASSWORD}\\n' #",
        )
        environment = {"PATH": os.environ["PATH"], "GIT_CONFIG_NOSYSTEM": "1", **self._server.environment}
        command = ["git", *(word for setting in settings for word in ("-c", setting)), *arguments]
        done = subprocess.run(command, cwd=self.work, env=environment, capture_output=True, text=True, check=False)
        assert done.returncode == 0, done.stderr
        return done.stdout


@contextmanager
def run_gitea(address: str = "") -> Iterator[Gitea]:
    """Yield a new server at `address`, by default a free one on loopback. Its webhooks reach only private addresses."""
    address = address or free_addresses(1, (_PORT, _SSH_PORT))[0]
    # Other users cannot enter pytest's directories, and maybe not that of the program either.
    with tempfile.TemporaryDirectory(prefix="gitea-") as name:
        folder = Path(name)
        server = Gitea(folder, address)
        program = shutil.copy(shutil.which(os.environ[VARIABLE]) or "", folder / "gitea")
        account = pwd.getpwnam(_ACCOUNT) if os.getuid() == 0 else pwd.getpwuid(os.getuid())
        (folder / "app.ini").write_text(_render_settings(server, account.pw_name))
        for path in (folder, *folder.iterdir()):
            os.chown(path, account.pw_uid, account.pw_gid)
        folder.chmod(0o755)
        command = [str(program), "--work-path", name, "--config", str(folder / "app.ini")]
        environment = {"PATH": os.environ["PATH"], "HOME": name, "USER": account.pw_name}
        identity = {"user": account.pw_uid, "group": account.pw_gid, "extra_groups": []} if os.getuid() == 0 else {}
        with server.log.open("wb") as log, server.client:
            options: dict[str, Any] = {"cwd": folder, "env": environment, "stdout": log, "stderr": log, **identity}
            process = subprocess.Popen([*command, "web"], **options)
            try:

                def answers() -> bool:
                    assert process.poll() is None, server.log.read_text()
                    return server.client.get("/version", auth=None).is_success

                wait_until(answers, 180, server.log.read_text, errors=(httpx2.TransportError,))
                admin = ["--username", ADMIN, "--password", PASSWORD, "--email", f"{ADMIN}@example.com", "--admin"]
                done = subprocess.run([*command, "admin", "user", "create", *admin], check=False, **options)
                assert done.returncode == 0, server.log.read_text()
                yield server
            finally:
                process.kill()
                process.wait()


def _write_keys(folder: Path, address: str) -> str:
    """Write the certificates and the SSH host key. Returns the public host key."""
    ca, key = ClusterCA.generate("gitea", now_s=time.time()), ec.generate_private_key(ec.SECP256R1())
    (folder / "ca.pem").write_text(ca.certificate_pem)
    (folder / "key.pem").write_text(encode_private_key_pem(key))
    (folder / "certificate.pem").write_bytes(
        issue_server_certificate(ca, key.public_key(), [address], get_certificate_time()).public_bytes(Encoding.PEM)
    )
    host = ed25519.Ed25519PrivateKey.generate()
    (folder / "host_key").write_bytes(host.private_bytes(Encoding.PEM, PrivateFormat.OpenSSH, NoEncryption()))
    return host.public_key().public_bytes(Encoding.OpenSSH, PublicFormat.OpenSSH).decode()


def _render_settings(server: Gitea, account: str) -> str:
    return f"""\
RUN_USER = {account}
[server]
PROTOCOL = https
HTTP_ADDR = {server.address}
HTTP_PORT = {_PORT}
DOMAIN = {server.address}
ROOT_URL = {server.url}/
LOCAL_ROOT_URL = {server.url}/
CERT_FILE = {server.folder}/certificate.pem
KEY_FILE = {server.folder}/key.pem
OFFLINE_MODE = true
START_SSH_SERVER = true
BUILTIN_SSH_SERVER_USER = git
SSH_LISTEN_HOST = {server.address}
SSH_PORT = {_SSH_PORT}
SSH_SERVER_HOST_KEYS = {server.folder}/host_key
LFS_START_SERVER = true
[database]
DB_TYPE = sqlite3
SQLITE_JOURNAL_MODE = WAL
SQLITE_TIMEOUT = 30000
[security]
INSTALL_LOCK = true
PASSWORD_HASH_ALGO = pbkdf2_v1
[oauth2]
JWT_SIGNING_ALGORITHM = RS256
[webhook]
ALLOWED_HOST_LIST = loopback,private,{server.address}/24
SKIP_TLS_VERIFY = true
[indexer]
ISSUE_INDEXER_TYPE = db
[cron.update_checker]
ENABLED = false
[actions]
ENABLED = false
[log]
LEVEL = Info
logger.router.MODE =
"""
