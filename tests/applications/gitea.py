"""Gitea: rows in PostgreSQL that refer to files, and pushes over HTTPS and SSH."""

import html
import itertools
import os
import re
import subprocess
from collections.abc import Sequence

from tests.applications.application import FAILURES, Application, RequestFailed, make_content
from tests.applications.visitor import WAIT_S
from tests.support.waiting import wait_until

_USER, _PASSWORD = "owner", "correct-horse-battery"
_REPOSITORY = f"/api/v1/repos/{_USER}/code"


class Gitea(Application):
    name, images, port = "gitea", ("gitea:latest", "postgres:18"), 3000
    ssh_port = 22222

    def set_up(self) -> None:
        visitor = self.visitor
        fields = re.findall(r'<input [^>]*name="(\w+)"[^>]* value="([^"]*)"', visitor.get("/").raise_for_status().text)
        form = {name: html.unescape(value) for name, value in fields}
        form |= {"domain": visitor.domain, "app_url": f"https://{visitor.domain}/", "offline_mode": "on"}
        form |= {"admin_name": _USER, "admin_email": "owner@example.com"}
        form |= {"admin_passwd": _PASSWORD, "admin_confirm_passwd": _PASSWORD}
        page = visitor.post("/", data=form, timeout=WAIT_S).raise_for_status().text
        assert "flash-error" not in page, page.partition("flash-error")[2][:500]
        wait_until(lambda: "version" in visitor.get("/api/v1/version").text[:20], WAIT_S, poll_s=1, errors=FAILURES)

        body = {"name": "test", "scopes": ["all"]}
        token = visitor.post(f"/api/v1/users/{_USER}/tokens", json=body, auth=(_USER, _PASSWORD)).raise_for_status()
        visitor.headers["Authorization"] = f"token {token.json()['sha1']}"
        subprocess.run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", self.folder / "key"], check=True)
        key = {"title": "test", "key": (self.folder / "key.pub").read_text()}
        visitor.post("/api/v1/user/keys", json=key).raise_for_status()
        created = visitor.post("/api/v1/user/repos", json={"name": "code", "auto_init": True}).raise_for_status()
        visitor.post(f"{_REPOSITORY}/issues", json={"title": "Attachments"}).raise_for_status()
        (self.folder / "code").mkdir()
        self._git("clone", created.json()["clone_url"], ".")

    def run_journey(self) -> None:
        assert self.visitor.get("/api/v1/user").raise_for_status().json()["is_admin"]
        key = self.write()
        self._git("push", f"ssh://git@{self.visitor.address}:{self.ssh_port}/{_USER}/code.git", "HEAD:main")
        assert self.visitor.get(f"{_REPOSITORY}/raw/latest.txt").raise_for_status().content == make_content(key)

    def attach(self, key: str) -> str:
        """Upload an attachment, and return its URL."""
        files = {"attachment": (f"{key}.txt", make_content(key))}
        created = self.visitor.post(f"{_REPOSITORY}/issues/1/assets", files=files).raise_for_status()
        return str(created.json()["browser_download_url"])

    def store(self, key: str) -> None:
        self.attach(key)
        (self.folder / "code/latest.txt").write_bytes(make_content(key))
        self._git("add", ".")
        self._git("commit", "-m", key)
        self._git("push", "origin", f"HEAD:refs/heads/{key}")
        # git reports success before the hook records the push in the database, so it acknowledges no commit there.
        newest = self.visitor.get(f"{_REPOSITORY}/branches").raise_for_status().json()
        if key not in (branch["name"] for branch in newest):
            raise RequestFailed(f"the push of {key} has reached git, but not the database")

    def read_keys(self) -> list[str]:
        pushed = set(re.findall(r"refs/heads/(\S+)", self._git("ls-remote", "origin")))
        listed: set[str] = set()
        for page in itertools.count(1):
            if not (branches := self.visitor.get(f"{_REPOSITORY}/branches?page={page}").raise_for_status().json()):
                break
            listed |= {branch["name"] for branch in branches}
        # The opposite is normal: an interrupted push may have reached git only.
        assert listed <= pushed, f"branches that only the database has: {listed - pushed}"
        keys = []
        for attachment in self.visitor.get(f"{_REPOSITORY}/issues/1/assets").raise_for_status().json():
            key = attachment["name"].removesuffix(".txt")
            assert self.visitor.get(attachment["browser_download_url"]).raise_for_status().content == make_content(key)
            keys.append(key)
        return [key for key in keys if key in listed]

    def list_lost(self, keys: Sequence[str]) -> list[str]:
        attachments = self.visitor.get(f"{_REPOSITORY}/issues/1/assets").raise_for_status().json()
        links = {each["name"].removesuffix(".txt"): each["browser_download_url"] for each in attachments}

        def is_intact(key: str) -> bool:
            urls = links[key], f"{_REPOSITORY}/raw/latest.txt?ref={key}"
            return all(self.visitor.get(url).content == make_content(key) for url in urls)

        return [key for key in keys if key not in links or not is_intact(key)]

    def _git(self, *arguments: str) -> str:
        visitor = self.visitor
        # The first connection pins the host key, which must outlive updates and be the same at every node.
        pinning = "-o HostKeyAlias=gitea -o StrictHostKeyChecking=accept-new -o UserKnownHostsFile=../known_hosts"
        settings = (
            f"user.name={_USER}",
            "user.email=owner@example.com",
            f"core.sshCommand=ssh -F /dev/null -i ../key -o BatchMode=yes {pinning}",
            f"http.curloptResolve={visitor.domain}:443:{visitor.address}",
            f"http.sslCAInfo={visitor.ca}",
            f"http.extraHeader=Authorization: {visitor.headers['Authorization']}",
        )
        done = subprocess.run(
            ["timeout", "180", "git", *(word for setting in settings for word in ("-c", setting)), *arguments],
            cwd=self.folder / "code",
            env={"PATH": os.environ["PATH"], "GIT_CONFIG_NOSYSTEM": "1", "GIT_TERMINAL_PROMPT": "0"},
            capture_output=True,
            text=True,
        )
        # git exits 0 if the hook that records the push in the database fails.
        if done.returncode or "remote: error" in done.stderr:
            raise RequestFailed(f"git {arguments[0]}: {done.stderr}")
        return done.stdout
