"""Gets one commit of a git repository, without its history.

Only HTTPS is allowed, and nothing of this machine's user or system takes part: no credentials, hooks or filters.
The login is in the environment, where only root and the daemon's user can read it.
"""

from __future__ import annotations

import base64
import os
import re
import shutil
import subprocess
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from urllib.parse import urlsplit

import httpx2
import trio

from consensus.model.pipeline import PipelineSpec
from consensus.model.pipeline_run import Commit
from runtime import oom_scores
from runtime.request_errors import REQUEST_ERRORS
from runtime.user_urls import UserUrls

TIMEOUT_S = 600.0
LOOK_TIMEOUT_S = 30.0
_PASSED_ON = (
    "PATH",
    "HTTPS_PROXY",
    "https_proxy",
    "ALL_PROXY",
    "all_proxy",
    "NO_PROXY",
    "no_proxy",
    "SSL_CERT_FILE",
    "SSL_CERT_DIR",
    "GIT_SSL_CAINFO",
    "GIT_SSL_CAPATH",
)
"""What the administrator of the node may set for git: proxies and certificates."""


_REDIRECTED = re.compile(r"The requested URL returned error: 30[1278]$")
_FETCH = ("fetch", "--depth=1", "--no-tags", "--no-recurse-submodules")


class CheckoutFailed(Exception):
    """The repository could not be read; the text says why."""


class _Moved(CheckoutFailed):
    """The server redirects to another URL."""


class _LoginRefused(CheckoutFailed):
    """The server wants a login, or another one."""


Show = Callable[[str], Awaitable[None]]


class Repository:
    """A repository at `url`.

    `login` is an access token, or a user and a password with a colon between them. All methods raise CheckoutFailed.
    """

    def __init__(self, url: str, login: str, urls: UserUrls) -> None:
        self._url = url
        self._login = login
        self._urls = urls

    async def check_out(self, branch: str, known: Commit | None, folder: Path, show: Show) -> Commit:
        """Put the files of the branch's newest commit, or of the commit or tag `known`, into `folder`, which is
        empty."""
        git = partial(_git, folder, show, {})
        with _limit(TIMEOUT_S):
            await git("init", "--quiet", "--template=")
            tag = "" if known is None else known.tag
            named = f"refs/tags/{tag}" if tag else f"refs/heads/{branch}"
            wanted = named if known is None else known.hash or named
            await self._ask(folder, show, *_FETCH, refs=(wanted,))
            await git("checkout", "--quiet", "--detach", "FETCH_HEAD")
            if await git("ls-files", "--", ".gitmodules"):
                await show("submodules are left out: their directories are empty")
            if await git("ls-files", "--", ":(attr:filter=lfs)"):
                await show("the contents of files in Git LFS are left out")
            hash_, author, message = (await git("log", "-1", "--format=%H%n%an%n%s")).split("\n")[:3]
        return Commit(hash=hash_, message=message[:200], author=author[:200], tag=tag)

    async def newest(self, spec: PipelineSpec, folder: Path) -> Commit:
        """The newest commit of the pipeline's branch, or its highest tag if it builds tags. Only hash and tag are set.

        `folder` may be any directory outside of a repository.
        """
        tags = spec.trigger_config.tags
        # v1.0-rc1 comes before v1.0.
        options = ("--tags", "--refs", "--sort=-version:refname") if tags else ()
        refs = () if tags else (f"refs/heads/{spec.branch}",)
        with _limit(LOOK_TIMEOUT_S):
            found = await self._ask(folder, _ignore, "ls-remote", *options, refs=refs)
        for line in found.splitlines():
            hash_, _, ref = line.partition("\t")
            tag = ref.removeprefix("refs/tags/") if tags else ""
            if not tags or spec.trigger_config.takes_tag(tag):
                return Commit(hash=hash_, tag=tag)
        wanted = f"tag that matches {', '.join(tags)}" if tags else f"branch {spec.branch}"
        raise CheckoutFailed(f"the repository has no {wanted}")

    async def changed_paths(self, old: str, new: str, folder: Path) -> list[str] | None:
        """The files that differ between two commits; None if the repository has `old` no longer. `folder` is empty."""
        git = partial(_git, folder, _ignore, {})
        with _limit(TIMEOUT_S):
            await git("init", "--quiet", "--bare", "--template=")
            fetch = partial(self._ask, folder, _ignore, *_FETCH, "--quiet", "--filter=blob:none")
            await fetch(refs=(new,))
            try:
                await fetch(refs=(old,))
            except CheckoutFailed:
                return None
            found = await git("diff-tree", "-r", "-z", "--name-only", "--no-renames", old, new)
        return found.split("\0")[:-1]

    async def _ask(self, folder: Path, show: Show, *command: str, refs: Sequence[str]) -> str:
        """The output of a git command that asks the server."""

        async def ask() -> str:
            return await _git(folder, show, await self._settings(), *command, "--", self._url, *refs)

        try:
            try:
                return await ask()
            except _Moved:
                self._url = await self._new_url()
                return await ask()
        except _LoginRefused as error:
            if not self._login:
                raise
            raise CheckoutFailed("the server refuses the login in repository_secret") from error

    async def _new_url(self) -> str:
        """Where the server says that the repository is now."""
        asked = "/info/refs?service=git-upload-pack"
        try:
            async with (
                self._urls.client(timeout_s=LOOK_TIMEOUT_S, follow_redirects=True) as client,
                client.stream("GET", self._url.rstrip("/") + asked, headers=self._login_headers) as answer,
            ):
                found = answer.url
        except REQUEST_ERRORS as error:
            raise CheckoutFailed(f"{self._url}: {error}") from error
        if self._login and found.host != urlsplit(self._url).hostname:
            raise CheckoutFailed(
                f"the repository has moved to {found.host}: the login is only for the server in the URL"
            )
        return str(found).removesuffix(asked)

    @property
    def _login_headers(self) -> dict[str, str]:
        if not self._login:
            return {}
        # Servers accept a token as the password of any user, and GitHub some tokens only with this one.
        given = self._login if ":" in self._login else f"x-access-token:{self._login}"
        return {"Authorization": f"Basic {base64.b64encode(given.encode()).decode()}"}

    async def _settings(self) -> dict[str, str]:
        """Settings of git, as variables that do not show up in lists of processes."""
        # Git would also follow to servers that users may not name.
        settings = {"http.followRedirects": "false"}
        for name, value in self._login_headers.items():
            settings["http.extraHeader"] = f"{name}: {value}"
        place = urlsplit(self._url)
        if place.scheme == "https" and place.hostname:
            port = place.port or 443
            try:
                addresses = await self._urls.addresses(place.hostname, port)
            except httpx2.ConnectError as error:
                raise CheckoutFailed(str(error)) from error
            except OSError:
                addresses = []  # A proxy may know the name; otherwise git says that nobody does.
            if addresses and place.hostname != str(addresses[0]):
                found = ",".join(f"[{address}]" if address.version == 6 else str(address) for address in addresses)
                settings["http.curloptResolve"] = f"{place.hostname}:{port}:{found}"
        variables = {"GIT_CONFIG_COUNT": str(len(settings))}
        for number, (name, value) in enumerate(settings.items()):
            variables |= {f"GIT_CONFIG_KEY_{number}": name, f"GIT_CONFIG_VALUE_{number}": value}
        return variables


@contextmanager
def _limit(seconds: float) -> Iterator[None]:
    """Raises CheckoutFailed if git is missing, or the block takes longer."""
    if shutil.which("git") is None:
        raise CheckoutFailed("this node has no git; install the package git")
    with trio.move_on_after(seconds) as scope:
        yield
    if scope.cancelled_caught:
        raise CheckoutFailed(f"git took longer than {seconds:g} s")


async def _ignore(line: str) -> None:
    pass


async def _git(folder: Path, show: Show, settings: Mapping[str, str], *arguments: str) -> str:
    """The output of a git command. Raises CheckoutFailed."""
    environment = {name: os.environ[name] for name in _PASSED_ON if name in os.environ}
    environment |= {
        **settings,
        # Neither the daemon's user nor the repository itself, which may have a .gitconfig, sets anything.
        "HOME": "/nonexistent",
        "GIT_CONFIG_GLOBAL": os.devnull,
        "LC_ALL": "C.UTF-8",
        "GIT_CONFIG_NOSYSTEM": "1",
        "GIT_ALLOW_PROTOCOL": "https",
        "GIT_TERMINAL_PROMPT": "0",
        "GIT_HTTP_LOW_SPEED_LIMIT": "1000",
        "GIT_HTTP_LOW_SPEED_TIME": "60",
    }
    command = ["git", "-c", "core.hooksPath=/dev/null", "-c", "gc.auto=0", "-c", "versionsort.suffix=-", *arguments]
    done = await trio.run_process(
        oom_scores.unprotected(command, env=environment),
        cwd=folder,
        env=environment,
        stdin=subprocess.DEVNULL,
        capture_stdout=True,
        capture_stderr=True,
        check=False,
    )
    lines = done.stderr.decode(errors="replace").splitlines()
    for line in lines:
        await show(line)
    if done.returncode != 0:
        last = lines[-1] if lines else ""
        if _REDIRECTED.search(last):
            raise _Moved(last)
        if "could not read Username" in last or "Authentication failed" in last:
            raise _LoginRefused("the repository does not exist, or it needs a login: expected one in repository_secret")
        raise CheckoutFailed(_reason(lines) or f"git {arguments[0]} ended with exit code {done.returncode}")
    return done.stdout.decode(errors="replace")


def _reason(lines: list[str]) -> str:
    text = next((line for line in lines if line.startswith("fatal: ")), lines[-1] if lines else "")
    return text.removeprefix("fatal: ")
