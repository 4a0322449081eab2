"""Follows the guide "From a repository to a site" on one host, for its test and for its pictures."""

import os
import re
import shlex
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from unittest.mock import patch

from tests.applications import images
from tests.applications.platforms import Hivemind, open_platform
from tests.applications.visitor import WAIT_S
from tests.hivemind.manual.shell import ROOT, Block, blocks, typed
from tests.support.cluster import clean_environment
from tests.support.git_server import GitServer
from tests.support.waiting import wait_until

REPOSITORY = "https://github.com/acme/shop"
_IMAGES = {"builds.python_image": "python:3.11-slim", "databases.postgres_image": "postgres:18"}
_GIT_CONFIG = "[user]\nname = Ann\nemail = ann@example.com\n"
_FILE_NAME = re.compile(r"`([\w.]+)`:$")
_REPEATABLE = re.compile(r"curl \S+$|hivemind (?:logs|stack info) ")
"""Commands that only read, and whose output may take a moment, as after a new certificate or a scan of files."""
_COMMIT = re.compile(r"\b[0-9a-f]{10}\b")


def is_excerpt(shown: str, printed: str) -> bool:
    """Return whether `printed` has the lines of `shown`, in order and without others. `…` stands for any text."""

    def normalise(text: str) -> str:
        lines = (" ".join(line.split()) for line in _COMMIT.sub("X", text).splitlines())
        return "".join(f"{line}\n" for line in lines if line)

    parts = (
        r"(?:.*\n)*?" if line == "…" else ".*".join(map(re.escape, line.split("…"))) + r"\n"
        for line in normalise(shown).splitlines()
    )
    return re.fullmatch("".join(parts), normalise(printed)) is not None


class RepositoryReader:
    """Types a page's commands in a clone of the repository, and compares their output with the page."""

    def __init__(self, platform: Hivemind, git: GitServer) -> None:
        self.platform, self.git = platform, git
        home, cluster = platform.folder / "home", platform.cluster
        (home / "bin").mkdir(parents=True)
        (home / ".gitconfig").write_text(_GIT_CONFIG)
        (home / "cat.jpg").write_bytes(os.urandom(50_000))
        (home / ".curlrc").write_text(
            f"silent\nshow-error\nfail\nnoproxy = *\ncacert = {platform.folder}/ca.pem\n"
            f"resolve = shop.example.com:443:{platform.lab.host(1).address}\n"
        )
        (program := home / "bin/hivemind").write_text(
            f'#!/bin/sh\nPYTHONPATH={ROOT} exec {shlex.join(cluster.program)} "$@"\n'
        )
        program.chmod(0o755)
        self._environment = clean_environment() | cluster.login_variables(1)
        self._environment |= {"HOME": str(home), "PATH": f"{program.parent}:{os.environ['PATH']}"}
        self._clone = home / "shop"
        git.clone(self._clone)

    def follow(self, page: Path, start: str = "# ", end: str | None = None) -> None:
        """Follow the page from the text `start` up to the text `end`."""
        text = page.read_text()
        first, last = text.index(start), len(text) if end is None else text.index(end)
        numbers = range(text.count("\n", 0, first) + 1, text.count("\n", 0, last) + 1)
        for block in (each for each in blocks(page) if each.line in numbers):
            if block.language == "console":
                for command, shown in typed(block.text):
                    self._type(command, shown)
            else:
                self._save(block, text.splitlines()[block.line - 3])

    def run(self, command: str) -> subprocess.CompletedProcess[str]:
        """Run a command of the page. Its `stdout` has both streams, with the page's name for the repository."""
        here = command.replace(REPOSITORY, self.git.url).replace("--poll-interval 1m", "--poll-interval 10s")
        done = subprocess.run(
            ["bash", "-o", "pipefail", "-c", here],
            cwd=self._clone,
            env=self._environment,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=WAIT_S,
        )
        done.stdout = done.stdout.replace(self.git.url, REPOSITORY)
        print(f"{time.strftime('%X')} $ {command}\n{done.stdout}", flush=True)
        return done

    def _save(self, block: Block, introduction: str) -> None:
        name = _FILE_NAME.search(introduction)
        assert name, f"line {block.line}: the paragraph before a file must end with its name"
        (self._clone / name[1]).write_text(block.text)

    def _type(self, command: str, shown: str) -> None:
        """Type a command, which must fail if the page shows an error. Output is compared if the page shows any."""
        done = self.run(command)

        def is_as_shown() -> bool:
            shows_error = any(line.startswith("hivemind: ") for line in shown.splitlines())
            return bool(done.returncode) == shows_error and is_excerpt(shown or "…", done.stdout)

        def repeat() -> bool:
            nonlocal done
            done = self.run(command)
            return is_as_shown()

        def describe() -> str:
            return f"{command}: expected\n{shown}\ngot exit code {done.returncode} and\n{done.stdout}"

        if _REPEATABLE.match(command) and not is_as_shown():
            wait_until(repeat, 60, describe, poll_s=2)
        assert is_as_shown(), describe()
        if command.endswith("git push"):
            self._wait_for_run()

    def _wait_for_run(self) -> None:
        """Wait until the cluster has found the pushed commit by polling, and its run has ended."""
        if not (pipelines := self.platform.get("/cicd/pipelines")["pipelines"]):
            return  # The repository is not deployed yet.
        commit = self.run("git rev-parse HEAD").stdout.strip()

        def has_ended() -> bool:
            runs = self.platform.get(f"/cicd/pipelines/{pipelines[0]['id']}/runs")["runs"]
            return any(run["commit_hash"] == commit and run["end_time"] for run in runs)

        wait_until(has_ended, WAIT_S, f"the run of commit {commit}", poll_s=2)


@contextmanager
def open_reader(folder: Path, kind: type[Hivemind] = Hivemind) -> Iterator[RepositoryReader]:
    """Start a cluster of one host, with stand-ins for the official images, and an empty repository."""
    (folder / "git").mkdir(parents=True)
    # The daemon gets this variable before the server, which needs the lab's address, has made its certificate.
    with (
        patch.dict(os.environ, GIT_SSL_CAINFO=str(folder / "git" / GitServer.CERTIFICATE)),
        open_platform(kind, folder) as platform,
        GitServer(folder / "git", address=platform.lab.place.observer) as git,
    ):
        for key, image in _IMAGES.items():
            images.push(platform.registry, image)
            platform.run("admin", "config", "set", key, f"{platform.registry.host}/library/{image}")
        yield RepositoryReader(platform, git)
