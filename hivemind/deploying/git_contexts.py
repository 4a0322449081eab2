"""Clone build contexts that are Git repositories.

As with docker compose, the CLI clones them rather than a node, because it has the user's credentials and SSH keys.
"""

import re
import tempfile
from collections.abc import Mapping
from contextlib import ExitStack
from ipaddress import ip_address, ip_network
from pathlib import Path
from typing import Any
from urllib.parse import parse_qsl, unquote

from msgspec import Struct
from msgspec.structs import replace
lazy import trio

from consensus.model.address_validation import without_credentials
from consensus.model.pipeline import is_valid_git_ref
from hivemind.deploying.build_context import BuildContext, find_dockerfile, read_build_context
from hivemind.deploying.errors import DeployError, InvalidInput
from hivemind.deploying.events import CloneStarted, OutputLine, Report
from hivemind.system.interruptible import run_interruptible
from runtime.pipelines.git_urls import CheckoutFailed, check_url, parse_server
lazy from runtime.pipelines.checkout import CheckoutOptions, ExtraFailed, Repository
lazy from runtime.ssrf_protection import UserUrlGuard

_ARCHIVE = re.compile(r"\.(tar(\.\w+)?|tgz|tbz2?|txz|zip)$")
_REFS = {"ref": "", "branch": "refs/heads/", "tag": "refs/tags/"}
_SWITCHES = {"submodules": "submodules", "lfs": "lfs", "keep-git-dir": "keeps_git"}


class GitSource(Struct, frozen=True, kw_only=True):
    """The parsed Git URL of a build context. `login` is ``user:password``, or empty."""

    url: str
    login: str = ""
    ref: str = "HEAD"
    directory: str = ""
    submodules: bool = True
    lfs: bool = True
    keeps_git: bool = False


def parse_git_source(address: str) -> GitSource:
    """Parse ``URL#REF:DIRECTORY`` or ``URL?branch=…&subdir=…``. Raises CheckoutFailed."""
    rest, _, fragment = address.partition("#")
    url, _, query = rest.partition("?")
    ref, _, directory = fragment.partition(":")
    fields: dict[str, Any] = {"ref": ref or "HEAD", "directory": directory}
    if url.startswith("github.com/"):
        url = f"https://{url}"
    if login := re.match("https?://([^/]*)@", url):
        user, _, password = login[1].partition(":")
        url, fields["login"] = without_credentials(url), f"{unquote(user)}:{unquote(password)}"
    check_url(url, ("https", "http", "ssh", "git"))
    if _ARCHIVE.search(url):
        raise CheckoutFailed("expected a directory or a git repository, got an archive: unpack it first")
    for key, value in parse_qsl(query, keep_blank_values=True):
        if key in _REFS:
            fields["ref"] = _REFS[key] + value
        elif key == "subdir":
            fields["directory"] = value
        elif key in _SWITCHES and value in ("", "true", "1", "false", "0"):
            fields[_SWITCHES[key]] = value not in ("false", "0")
        else:
            expected = f"{', '.join(_REFS)} or subdir, or true or false for {', '.join(_SWITCHES)}"
            raise CheckoutFailed(f"expected {expected} after the question mark, got {key!r}")
    # A leading plus would be read as a refspec.
    if not is_valid_git_ref(fields["ref"]) or fields["ref"].startswith("+"):
        raise CheckoutFailed(f"expected a branch, a tag or a commit, got {fields['ref']!r}")
    return GitSource(url=url, **fields)


class GitClones:
    """The Git clones of one deploy. Services that use the same commit share a clone.

    The clones are deleted when the ExitStack `stack` closes.
    """

    def __init__(self, stack: ExitStack, report: Report) -> None:
        self._report = report
        self._stack = stack
        self._made: dict[GitSource, tuple[Path, str]] = {}

    def clone_build_context(self, place: str, build: Mapping[str, Any]) -> tuple[BuildContext, str]:
        """Clone a service's build context, and return it with a string identifying its commit and clone options.

        Raises DeployError.
        """
        try:
            source = parse_git_source(build["context"])
        except CheckoutFailed as error:
            raise InvalidInput(f"{place}.context: {error}") from None
        if (build.get("args") or {}).get("BUILDKIT_CONTEXT_KEEP_GIT_DIR") in ("1", "true"):
            source = replace(source, keeps_git=True)
        whole = replace(source, directory="")
        if whole not in self._made:
            scratch = self._stack.enter_context(tempfile.TemporaryDirectory(prefix="hivemind-clone-"))
            self._made[whole] = _clone_repository(
                f"{place}.context", whole, Path(scratch).resolve() / "files", self._report
            )
        root, commit = self._made[whole]
        folder = _resolve_inside_clone(root, root / source.directory.lstrip("/"), f"{place}.context")
        if not folder.is_dir():
            raise InvalidInput(f"{place}.context: the repository has no directory {source.directory!r}")
        name, inline = build.get("dockerfile") or "Dockerfile", build.get("dockerfile_inline")
        _resolve_inside_clone(root, folder / ".dockerignore", f"{place}.context")
        dockerfile = None
        if inline is None:
            dockerfile = find_dockerfile(folder, name)
            _resolve_inside_clone(root, dockerfile, f"{place}.dockerfile")
            _resolve_inside_clone(root, Path(f"{dockerfile}.dockerignore"), f"{place}.dockerfile")
            if not dockerfile.is_file():
                raise InvalidInput(f"{place}.dockerfile: the repository has no file {name!r} in the context")
        context = read_build_context(folder, None if dockerfile is None else str(dockerfile), inline=inline)
        return context, f"{commit} {source.directory} {source.submodules} {source.lfs} {source.keeps_git}"


def _resolve_inside_clone(root: Path, path: Path, place: str) -> Path:
    """Resolve symlinks in `path`. Raises InvalidInput if the result is outside the clone at `root`."""
    try:
        found = path.resolve()
    except (OSError, RuntimeError, ValueError) as error:
        raise InvalidInput(f"{place}: {path.name!r} is not a valid path in the repository") from error
    if not found.is_relative_to(root):
        raise InvalidInput(f"{place}: {path.name!r} leads out of the repository")
    return found


def _clone_repository(place: str, source: GitSource, folder: Path, report: Report) -> tuple[Path, str]:
    """Clone into the new directory `folder`, and return it with the commit hash. Raises DeployError."""

    async def show(line: str) -> None:
        report(OutputLine(line))

    async def check_out() -> str:
        try:
            found = await trio.socket.getaddrinfo(parse_server(source.url).host, None)
        except OSError:
            found = []  # A proxy or the SSH configuration may still resolve the name.
        # Allow this server, which the user chose. Other servers that the repository names must not be loopback or
        # link-local.
        urls = UserUrlGuard(ip_network(ip_address(item[4][0])) for item in found)
        extras = CheckoutOptions(submodules=source.submodules, lfs=source.lfs)
        repository = Repository(source.url, source.login, urls, personal=True)
        return (await repository.check_out_ref(source.ref, folder, show, extras)).hash

    report(CloneStarted(source.url))
    try:
        folder.mkdir()
        commit = run_interruptible(check_out)
        if not source.keeps_git:
            (folder / ".git").rename(folder.with_name("git"))
    except ExtraFailed as error:
        way_out = f"to build without these files, add ?{error.extra}=false to the URL, before any #"
        raise DeployError(f"{place}: {error}; {way_out}") from None
    except (CheckoutFailed, OSError) as error:
        raise DeployError(f"{place}: {source.url}: {error}") from None
    return folder, commit
