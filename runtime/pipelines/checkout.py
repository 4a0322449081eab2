"""Check out one commit of a git repository, without history but with its submodules and Git LFS files.

On nodes, only HTTPS is allowed, plus SSH with a deploy key. The git configuration of the machine and its user is
ignored, including credentials, hooks and filters. The repository's credentials are passed in the environment, where
only root and the daemon's user can read them.

Submodule and LFS URLs come from the repository's own files. So they must pass the same checks as the repository's URL,
and get the repository's credentials only if they are on the same server.
"""

import base64
import os
import re
import shlex
import shutil
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from urllib.parse import urlsplit

import httpx2
import msgspec
import trio
from msgspec import Struct

from consensus.model.address_validation import without_credentials
from consensus.model.pipeline import PipelineSpec
from consensus.model.pipeline_run import Commit
from runtime import oom_scores
from runtime.outgoing_tls import find_git_ca_file, provide_combined_ca_bundle
from runtime.pipelines import git_urls, lfs
from runtime.pipelines.deploy_keys import DeployKey, Unreachable, make_ssh_error
from runtime.pipelines.git_urls import CheckoutFailed, check_url, parse_server
from runtime.request_errors import REQUEST_ERRORS, describe_error
from runtime.ssrf_protection import Address, UserUrlGuard

TIMEOUT_S = 600.0
LS_REMOTE_TIMEOUT_S = 30.0
_INHERITED_VARIABLES = (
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
"""The environment variables that are passed on to git, so that the node's administrator can set proxies and
certificates.
"""


_REDIRECTED = re.compile(r"The requested URL returned error: 30[1278]$")
_FETCH = ("fetch", "--depth=1", "--no-tags", "--no-recurse-submodules")
_HOOK_VARIABLES = ("GIT_DIR", "GIT_WORK_TREE", "GIT_INDEX_FILE", "GIT_OBJECT_DIRECTORY", "GIT_COMMON_DIR")
"""Variables that git sets for hooks. They would redirect git commands to the hook's repository."""
_SETTINGS = (
    "core.hooksPath=/dev/null",
    "core.autocrlf=false",
    "gc.auto=0",
    "versionsort.suffix=-",
    "filter.lfs.process=",
    "filter.lfs.smudge=",
    "filter.lfs.required=false",
)
_SHA256 = "--object-format=sha256"
_PEELED = "^{}"
"""The suffix under which `git ls-remote` lists the commit of an annotated tag, which has a hash of its own."""
_PERSONAL_SCHEMES = ("https", "http", "ssh", "git")
_MAX_SUBMODULE_DEPTH = 10
"""The maximum nesting depth of submodules."""
_LFS_TIMEOUT_S = 60.0


class CheckoutOptions(Struct, frozen=True, kw_only=True):
    """Options for whether a checkout includes submodules and Git LFS files."""

    submodules: bool = True
    lfs: bool = True


_ALL = CheckoutOptions()


class ExtraFailed(CheckoutFailed):
    """A submodule or a Git LFS file could not be fetched.

    `extra` names the field of `CheckoutOptions` that turns that feature off.
    """

    def __init__(self, extra: str, message: str) -> None:
        super().__init__(message)
        self.extra = extra


class RefMissing(CheckoutFailed):
    """The repository has no such branch or tag."""


class _Moved(CheckoutFailed):
    """The server redirects to another URL."""


class _LoginRefused(CheckoutFailed):
    """The server requires credentials, or rejects the given credentials."""


Show = Callable[[str], Awaitable[None]]


class Repository:
    """A client for the remote git repository at `url`.

    `login` is an access token, or `user:password`. `key` is the deploy key for an SSH address. `personal` is for the
    CLI: git then uses its user's settings, credential helpers and SSH keys. All methods raise CheckoutFailed.
    """

    def __init__(
        self, url: str, login: str, urls: UserUrlGuard, *, personal: bool = False, key: DeployKey | None = None
    ) -> None:
        self._url = url
        self._login = login
        self._urls = urls
        self._personal = personal
        self._key = key
        self._schemes = _PERSONAL_SCHEMES if personal else ("https",) if key is None else ("https", "ssh")

    async def check_out(
        self, branch: str, known: Commit | None, folder: Path, show: Show, extras: CheckoutOptions = _ALL
    ) -> Commit:
        """Check out a commit into the empty `folder`.

        `known` is the commit or tag to use; without it, the branch's newest commit is used.
        """
        tag = "" if known is None else known.tag
        named = f"refs/tags/{tag}" if tag else f"refs/heads/{branch}"
        commit = await self.check_out_ref(named if known is None else known.hash or named, folder, show, extras)
        return msgspec.structs.replace(commit, tag=tag)

    async def check_out_ref(
        self, ref: str, folder: Path, show: Show, extras: CheckoutOptions, *, depth: int = 0
    ) -> Commit:
        """Check out `ref` (a branch, a tag, a hash or ``HEAD``) into the empty `folder`.

        `depth` is this repository's submodule nesting level. Also raises ExtraFailed and OSError.
        """
        git = partial(self._run_git, folder, show, {})
        with _git_timeout(TIMEOUT_S):
            await git("init", "--quiet", "--template=", *_choose_object_format(ref))
            try:
                name = await self._fetch(ref, folder, show)
            except CheckoutFailed as error:
                if "mismatched algorithms" not in str(error):
                    raise
                await trio.to_thread.run_sync(shutil.rmtree, folder / ".git")
                await git("init", "--quiet", "--template=", _SHA256)
                name = await self._fetch(ref, folder, show)
            await git("checkout", "--quiet", "--detach", name)
            summary = await git("log", "-1", "--no-show-signature", "--format=%H%n%an%n%s")
        hash_, author, message = os.fsencode(summary).decode(errors="replace").split("\n")[:3]
        await self._check_out_lfs_files(folder, show, wanted=extras.lfs)
        await self._check_out_submodules(folder, show, extras, depth)
        return Commit(hash=hash_, message=message[:200], author=author[:200])

    async def check_out_sparse(self, ref: str, folder: Path, patterns: Sequence[str]) -> str:
        """Check out the files of `ref` that match `patterns` into the empty `folder`.

        Return the commit's hash.

        The patterns have the syntax of ``.gitignore``. Most servers then send no other files. Also raises OSError.
        """
        git = partial(self._run_git, folder, _discard_output_line, {})
        with _git_timeout(TIMEOUT_S):
            await git("init", "--quiet", "--template=")
            await self._run_git_following_redirect(
                folder, _discard_output_line, *_FETCH, "--quiet", "--filter=blob:none", refs=(ref,)
            )
            hash_ = (await git("rev-parse", "--verify", "FETCH_HEAD^{commit}")).strip()
            await trio.Path(folder / ".git/info").mkdir(exist_ok=True)
            await trio.Path(folder / ".git/info/sparse-checkout").write_text("\n".join(patterns))
            # Git asks the server for the contents only now.
            await self._run_git_with_auth(
                folder, _discard_output_line, "-c", "core.sparseCheckout=true", "checkout", "--quiet", hash_
            )
        return hash_

    async def _fetch(self, ref: str, folder: Path, show: Show) -> str:
        """Fetch `ref`, and return a name for its commit."""
        try:
            await self._run_git_following_redirect(folder, show, *_FETCH, refs=(ref,))
        except CheckoutFailed as error:
            if ref.startswith("refs/heads/") and isinstance(error, RefMissing):
                raise CheckoutFailed(_describe_missing_branch(ref.removeprefix("refs/heads/"))) from error
            if not (re.fullmatch("[0-9a-f]{7,64}", ref) and re.search("unadvertised|find remote ref", str(error))):
                raise
            # Some servers serve only the tips of branches, and no server resolves short hashes.
            refs = ("refs/heads/*:refs/remotes/origin/*", "refs/tags/*:refs/tags/*")
            await self._run_git_following_redirect(
                folder, show, "fetch", "--quiet", "--no-recurse-submodules", refs=refs
            )
            try:
                return (
                    await self._run_git(folder, _discard_output_line, {}, "rev-parse", "--verify", f"{ref}^{{commit}}")
                ).strip()
            except CheckoutFailed:
                raise error from None
        return "FETCH_HEAD"

    async def _check_out_submodules(self, folder: Path, show: Show, extras: CheckoutOptions, depth: int) -> None:
        listing = await self._run_git(folder, show, {}, "ls-files", "--stage", "-z")
        links = re.findall("(?:^|(?<=\0))160000 ([0-9a-f]+) 0\t([^\0]+)", listing)
        if links and not extras.submodules:
            await show("submodules are left out: their directories are empty")
        if not (links and extras.submodules):
            return
        settings = await self._read_git_config_file(folder, ".gitmodules", "submodules")
        names = {value: key.removesuffix(".path") for key, value in settings.items() if key.endswith(".path")}
        for hash_, path in links:
            if settings.get(f"{names.get(path)}.update") == "none":
                await show(f"submodule {path!r} is left out: .gitmodules has `update = none`")
                continue
            try:
                repository = self._make_submodule_repository(settings.get(f"{names.get(path)}.url", ""), depth)
                place = await trio.to_thread.run_sync(_resolve_checkout_directory, folder, path)
                await show(f"submodule {path!r}: {hash_}")
                await repository.check_out_ref(hash_, place, show, extras, depth=depth + 1)
            except CheckoutFailed as error:
                if isinstance(error, _LoginRefused) and self._login:
                    reason = "it is missing or private, and repository_secret is only for the repository's server"
                    raise ExtraFailed("submodules", f"submodule {path!r}: {reason}") from error
                extra = error.extra if isinstance(error, ExtraFailed) else "submodules"
                raise ExtraFailed(extra, f"submodule {path!r}: {error}") from error
            await trio.to_thread.run_sync(shutil.rmtree, place / ".git")

    def _make_submodule_repository(self, given: str, depth: int) -> Repository:
        if not given:
            raise CheckoutFailed("expected its url in .gitmodules")
        if depth >= _MAX_SUBMODULE_DEPTH:
            raise CheckoutFailed(f"expected at most {_MAX_SUBMODULE_DEPTH} levels of submodules")
        url = self._validate_and_convert_url(git_urls.resolve_submodule_url(given, self._url))
        if parse_server(url) != parse_server(self._url):
            return Repository(url, "", self._urls, personal=self._personal)
        return Repository(url, self._login, self._urls, personal=self._personal, key=self._key)

    def _validate_and_convert_url(self, url: str) -> str:
        """Validate a URL that the repository names, converting an SSH URL to HTTPS if there is no key for it."""
        if not (self._personal or (self._key is not None and git_urls.shares_ssh_server(url, self._url))):
            url = git_urls.convert_to_https(url, self._url)
        check_url(url, self._schemes)
        return url

    async def _read_git_config_file(self, folder: Path, name: str, extra: str) -> dict[str, str]:
        """Parse a git config file in the commit, or return {} if it is missing. Raises ExtraFailed if it is invalid."""
        git = partial(self._run_git, folder, _discard_output_line, {})
        if not await git("ls-files", "--", name):
            return {}
        try:
            # Read it from the commit, because the checked-out file may be a symbolic link.
            text = await git("config", "--no-includes", "--blob", f"HEAD:{name}", "--list", "-z")
        except CheckoutFailed as error:
            raise ExtraFailed(extra, f"{name}: {error}") from error
        return {key: value for key, _, value in (entry.partition("\n") for entry in text.split("\0")[:-1])}

    async def _check_out_lfs_files(self, folder: Path, show: Show, *, wanted: bool) -> None:
        names = (await self._run_git(folder, show, {}, "ls-files", "-z", "--", ":(attr:filter=lfs)")).split("\0")[:-1]
        if names and not wanted:
            await show("the contents of files in Git LFS are left out")
        if not (names and wanted):
            return
        try:
            pointers = await trio.to_thread.run_sync(lfs.find_pointers, folder, names)
            if pointers:
                await show(f"Git LFS: getting {sum(pointer.size for pointer in pointers)} bytes")
                await self._download_lfs_files(pointers, folder)
        except CheckoutFailed as error:
            raise ExtraFailed("lfs", f"Git LFS: {error}") from error

    async def _download_lfs_files(self, pointers: Mapping[lfs.Pointer, Sequence[str]], folder: Path) -> None:
        link = await self._find_lfs_server(folder)
        schemes = ("https", "http") if self._personal else ("https",)
        check_url(link.href, schemes)
        if link.header is None and parse_server(link.href) == parse_server(self._url):
            link = lfs.Link(link.href, _make_auth_headers(self._login, self._url))
        async with self._urls.client(timeout_s=_LFS_TIMEOUT_S, ca_file=find_git_ca_file()) as client:
            try:
                await lfs.LfsClient(client, link, schemes).download(pointers, folder)
            except lfs.LoginNeeded:
                if link.header or not self._personal:
                    raise
                link = lfs.Link(
                    link.href, _make_auth_headers(await self._ask_credential_helpers(link.href, folder), link.href)
                )
                await lfs.LfsClient(client, link, schemes).download(pointers, folder)

    async def _find_lfs_server(self, folder: Path) -> lfs.Link:
        settings = await self._read_git_config_file(folder, ".lfsconfig", "lfs")
        given = settings.get("lfs.url") or settings.get("remote.origin.lfsurl") or ""
        if given and not git_urls.convert_scp_to_ssh_url(given).startswith("ssh://"):
            return lfs.Link(without_credentials(given))
        url = self._validate_and_convert_url(given or self._url)
        if parse_server(url).scheme != "ssh":
            return lfs.Link(git_urls.derive_lfs_url(url))
        await self._resolve_and_check_host(url)
        server, path = git_urls.split_ssh_address(url)
        # An alias runs in a shell, with the ssh command that git itself would use.
        alias = 'alias.lfs-login=!eval "${GIT_SSH_COMMAND:-$(git config core.sshCommand || echo ssh)}" \'"$@"\' #'
        command = f"git-lfs-authenticate {shlex.quote(path)} download"
        with _git_timeout(TIMEOUT_S):
            answer = await self._run_git_with_auth(
                folder, _discard_output_line, "-c", alias, "lfs-login", *server, command
            )
        try:
            return msgspec.json.decode(os.fsencode(answer), type=lfs.Link)
        except (msgspec.DecodeError, UnicodeDecodeError) as error:
            raise CheckoutFailed(f"the response of git-lfs-authenticate is invalid: {error}") from None

    async def _ask_credential_helpers(self, url: str, folder: Path) -> str:
        """Return the credentials that the user's git credential helpers have for the server of `url`."""
        text = await self._run_git(
            folder, _discard_output_line, {}, "credential", "fill", stdin=f"url={url}\n\n".encode()
        )
        found = {key: value for key, _, value in (line.partition("=") for line in text.splitlines())}
        return f"{found.get('username', '')}:{found.get('password', '')}"

    async def newest(self, spec: PipelineSpec, folder: Path) -> Commit:
        """Return the newest commit of the pipeline's branch or, if it builds tags, its highest matching tag.

        Only the commit's hash and tag are set.

        `folder` may be any directory outside of a repository.
        """
        tags = spec.trigger_config.tags
        # v1.0-rc1 comes before v1.0.
        options = ("--tags", "--sort=-version:refname") if tags else ()
        refs = () if tags else (f"refs/heads/{spec.branch}",)
        with _git_timeout(LS_REMOTE_TIMEOUT_S):
            found = await self._run_git_following_redirect(
                folder, _discard_output_line, "ls-remote", *options, refs=refs
            )
        lines = (line.partition("\t") for line in os.fsencode(found).decode(errors="replace").split("\n")[:-1])
        hashes = {ref: hash_ for hash_, _, ref in lines}
        for ref, hash_ in hashes.items():
            tag = ref.removeprefix("refs/tags/")
            if ref in refs:  # Git also lists other refs whose names end like the branch's.
                return Commit(hash=hash_)
            if tags and not tag.endswith(_PEELED) and spec.trigger_config.matches_tag(tag):
                return Commit(hash=hashes.get(ref + _PEELED, hash_), tag=tag)
        if tags:
            raise CheckoutFailed(f"the repository has no tag that matches {', '.join(tags)}")
        raise CheckoutFailed(_describe_missing_branch(spec.branch))

    async def list_branches(self, folder: Path) -> tuple[str, list[str]]:
        """Return the default branch, and all branches. `folder` may be any directory outside of a repository."""
        with _git_timeout(LS_REMOTE_TIMEOUT_S):
            found = await self._run_git_following_redirect(
                folder, _discard_output_line, "ls-remote", "--symref", refs=("HEAD", "refs/heads/*")
            )
        text = os.fsencode(found).decode(errors="replace")
        branches = re.findall(r"^[0-9a-f]+\trefs/heads/(.+)$", text, re.MULTILINE)
        if not branches:
            raise CheckoutFailed("the repository has no commits yet")
        # HEAD may name a branch that was never pushed.
        named = re.findall(r"^ref: refs/heads/(.+)\tHEAD$", text, re.MULTILINE)
        return next(name for name in (*named, "main", "master", *branches) if name in branches), branches

    async def changed_paths(self, old: str, new: str, folder: Path) -> list[str] | None:
        """Return the files that differ between two commits, or None if the repository no longer has `old`.

        `folder` must be empty.
        """
        git = partial(self._run_git, folder, _discard_output_line, {})
        with _git_timeout(TIMEOUT_S):
            await git("init", "--quiet", "--bare", "--template=", *_choose_object_format(new))
            fetch = partial(
                self._run_git_following_redirect, folder, _discard_output_line, *_FETCH, "--quiet", "--filter=blob:none"
            )
            await fetch(refs=(new,))
            try:
                await fetch(refs=(old,))
            except CheckoutFailed:
                return None
            found = await git("diff-tree", "-r", "-z", "--name-only", "--no-renames", old, new)
        return os.fsencode(found).decode(errors="replace").split("\0")[:-1]

    async def _run_git_following_redirect(self, folder: Path, show: Show, *command: str, refs: Sequence[str]) -> str:
        """Run a git command against the remote URL, following one redirect, and return its output."""

        async def ask() -> str:
            return await self._run_git_with_auth(folder, show, *command, "--", self._url, *refs)

        try:
            try:
                return await ask()
            except _Moved:
                self._url = await self._follow_redirect()
                return await ask()
        except _LoginRefused as error:
            if self._personal:
                raise CheckoutFailed("the repository does not exist, or git has no valid credentials for it") from error
            if not self._login:
                raise
            raise CheckoutFailed("the server rejects the credentials in repository_secret") from error

    async def _run_git_with_auth(self, folder: Path, show: Show, *arguments: str) -> str:
        """Return the output of a git command that connects to the repository's server."""
        if (key := self._key) is None:
            return await self._run_git(folder, show, await self._make_http_config_env(), *arguments)
        server = parse_server(self._url)

        async def connect(address: Address) -> str:
            async with key.open(str(address), server.port) as variables:
                return await self._run_git(folder, show, variables, *arguments)

        try:
            *others, last = await self._urls.addresses(server.host, server.port)
        except httpx2.ConnectError as error:
            raise CheckoutFailed(str(error)) from error
        except OSError as error:
            raise CheckoutFailed(f"{server.host}: {error.strerror or error}") from error
        for address in others:
            with suppress(Unreachable):
                return await connect(address)
        return await connect(last)

    async def _follow_redirect(self) -> str:
        """Follow the server's redirect, and return the repository's new URL."""
        asked = "/info/refs?service=git-upload-pack"
        try:
            async with (
                self._urls.client(
                    timeout_s=LS_REMOTE_TIMEOUT_S, follow_redirects=True, ca_file=find_git_ca_file()
                ) as client,
                client.stream(
                    "GET", self._url.rstrip("/") + asked, headers=_make_auth_headers(self._login, self._url)
                ) as answer,
            ):
                found = answer.url
        except REQUEST_ERRORS as error:
            raise CheckoutFailed(f"{self._url}: {describe_error(error)}") from error
        if self._login and not git_urls.is_same_server_redirect(self._url, str(found)):
            raise CheckoutFailed(
                f"the repository has moved to {found.netloc.decode()}: the credentials are only sent to the server in"
                " the URL"
            )
        if found.scheme != "https" and found.scheme != urlsplit(self._url).scheme:
            raise CheckoutFailed("the repository has moved to a URL without HTTPS")
        return str(found).removesuffix(asked)

    async def _make_http_config_env(self) -> dict[str, str]:
        """Return git's connection settings as environment variables, which do not show up in process listings."""
        # Otherwise git could follow a redirect to a server that users are not allowed to access.
        settings = {"http.followRedirects": "false"}
        for name, value in _make_auth_headers(self._login, self._url).items():
            settings["http.extraHeader"] = f"{name}: {value}"
        if resolved := await self._resolve_and_check_host(self._url):
            settings["http.curloptResolve"] = resolved
        # The user's own settings in the environment stay.
        first = int(os.environ.get("GIT_CONFIG_COUNT") or 0) if self._personal else 0
        variables = {"GIT_CONFIG_COUNT": str(first + len(settings))}
        for number, (name, value) in enumerate(settings.items(), start=first):
            variables |= {f"GIT_CONFIG_KEY_{number}": name, f"GIT_CONFIG_VALUE_{number}": value}
        return variables

    async def _resolve_and_check_host(self, url: str) -> str:
        """Resolve the host of `url` and check that its addresses are allowed.

        Returns a value for `http.curloptResolve` that pins those addresses, or "" if none is needed.
        """
        server = parse_server(url)
        if server.scheme not in self._schemes or not server.host:
            return ""  # Git refuses these.
        try:
            addresses = await self._urls.addresses(server.host, server.port)
        except httpx2.ConnectError as error:
            raise CheckoutFailed(str(error)) from error
        except OSError:
            return ""  # A proxy may be able to resolve the name; otherwise git reports the failure.
        if server.host == str(addresses[0]):
            return ""
        found = ",".join(f"[{address}]" if address.version == 6 else str(address) for address in addresses)
        return f"{server.host}:{server.port}:{found}"

    async def _run_git(
        self, folder: Path, show: Show, settings: Mapping[str, str], *arguments: str, stdin: bytes = b""
    ) -> str:
        """Run a git command and return its output, decoded with the file system encoding."""
        environment = {
            **(_copy_user_environment() if self._personal else _make_node_environment()),
            **settings,
            "LC_ALL": "C.UTF-8",
            "GIT_ALLOW_PROTOCOL": ":".join(self._schemes),
            "GIT_HTTP_LOW_SPEED_LIMIT": "1000",
            "GIT_HTTP_LOW_SPEED_TIME": "60",
        }
        command = ["git", *(word for setting in _SETTINGS for word in ("-c", setting)), *arguments]
        done = await trio.run_process(
            command if self._personal else oom_scores.unprotected(command, env=environment),
            cwd=folder,
            env=environment,
            stdin=stdin,
            capture_stdout=True,
            capture_stderr=True,
            check=False,
            # The modes of the files become those in the image.
            umask=0o022,
        )
        lines = done.stderr.decode(errors="replace").splitlines()
        for line in lines:
            await show(line)
        if done.returncode != 0:
            raise (self._key and make_ssh_error(lines)) or _make_git_error(lines, done.returncode)
        return os.fsdecode(done.stdout)


def _resolve_checkout_directory(folder: Path, path: str) -> Path:
    """Return the directory `path` in a checkout. Raises CheckoutFailed if the path contains a symbolic link.

    Such a link might lead out of the checkout.
    """
    place = folder.resolve() / path
    if place.resolve() != place or not place.is_dir():
        raise CheckoutFailed("expected a directory of the repository")
    return place


def _choose_object_format(ref: str) -> list[str]:
    """Return the `git init` option that selects SHA-256 if `ref` is a SHA-256 hash, otherwise no options."""
    return [_SHA256] if re.fullmatch("[0-9a-f]{64}", ref) else []


def _describe_missing_branch(branch: str) -> str:
    return f"the repository has no branch {branch}: name its branch with --branch, or in the field `branch`"


def _make_auth_headers(login: str, url: str) -> dict[str, str]:
    """Return the HTTP headers that send `login` to the server of `url`, or no headers if it is empty."""
    if not login:
        return {}
    # Most servers accept a token as the password of any user. Bitbucket and GitHub want these.
    user = "x-token-auth" if parse_server(url).host == "bitbucket.org" else "x-access-token"
    given = login if ":" in login else f"{user}:{login}"
    return {"Authorization": f"Basic {base64.b64encode(given.encode()).decode()}"}


@contextmanager
def _git_timeout(seconds: float) -> Iterator[None]:
    """Apply a timeout to a block of git commands. Raises CheckoutFailed on timeout, or if git is not installed."""
    if shutil.which("git") is None:
        raise CheckoutFailed("this machine has no git; install the package git")
    with trio.move_on_after(seconds) as scope:
        yield
    if scope.cancelled_caught:
        raise CheckoutFailed(f"git took longer than {seconds:g} s")


async def _discard_output_line(line: str) -> None:
    pass


def _copy_user_environment() -> dict[str, str]:
    return {name: value for name, value in os.environ.items() if name not in _HOOK_VARIABLES}


def _make_node_environment() -> dict[str, str]:
    ca_file = provide_combined_ca_bundle(find_git_ca_file())
    return {
        **{name: os.environ[name] for name in _INHERITED_VARIABLES if name in os.environ},
        **({"GIT_SSL_CAINFO": ca_file} if ca_file else {}),
        # Ignore the configuration of the daemon's user, and any .gitconfig in the repository itself.
        "HOME": "/nonexistent",
        "GIT_CONFIG_GLOBAL": os.devnull,
        "GIT_CONFIG_NOSYSTEM": "1",
        "GIT_TERMINAL_PROMPT": "0",
    }


def _make_git_error(lines: list[str], exit_code: int) -> CheckoutFailed:
    """Return the error for a git command that failed with the messages `lines`."""
    last = lines[-1] if lines else ""
    if _REDIRECTED.search(last):
        return _Moved(last)
    if "could not read Username" in last or "Authentication failed" in last:
        return _LoginRefused("the repository does not exist, or it requires credentials: set repository_secret")
    if "find remote ref" in _extract_git_error_line(lines):
        return RefMissing(_extract_git_error_line(lines))
    return CheckoutFailed(_extract_git_error_line(lines) or f"git exited with code {exit_code}")


def _extract_git_error_line(lines: list[str]) -> str:
    text = next((line for line in lines if line.startswith("fatal: ")), lines[-1] if lines else "")
    return text.removeprefix("fatal: ")
