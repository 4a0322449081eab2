"""The status of commits at a git server, which shows the results of runs beside them."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Annotated, Literal
from urllib.parse import SplitResult, quote, urlsplit

from msgspec import Meta, Struct

from consensus.model.namespace import Name
from consensus.model.ssh import parse_ssh_address


class CommitStatus(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, omit_defaults=True):
    """Where the results of runs are shown.

    Attributes:
        type: the software of the git server.
        secret: the name of a secret with an access token that may set statuses; by default `repository_secret`.
        api_url: of the server's API, if it does not follow from the URL of the repository.
    """

    type: Literal["github", "gitea", "forgejo", "gitlab"]
    secret: Name | None = None
    api_url: Annotated[str, Meta(max_length=2048)] = ""

    def problems(self, repository_url: str) -> Iterator[tuple[str, str]]:
        """`repository_url` is valid."""
        if "/" not in _path(repository_url):
            yield "type", f"expected a repository_url that ends with /OWNER/NAME, got {repository_url!r}"

    def url(self, repository_url: str, commit: str) -> str:
        """Where to post the status of a commit."""
        path = _path(repository_url)
        if self.type == "gitlab":
            api = self.api_url or f"{_server(repository_url)}/api/v4"
            # The path of a server below a path of its own is no part of the project's.
            prefix = urlsplit(api).path.removesuffix("/").removesuffix("/api/v4").strip("/")
            return f"{api.rstrip('/')}/projects/{quote(path.removeprefix(f'{prefix}/'), safe='')}/statuses/{commit}"
        *before, owner, name = path.split("/")
        if self.api_url:
            api = self.api_url.rstrip("/")
        elif self.type == "github":
            is_public = _split(repository_url).hostname == "github.com"
            api = "https://api.github.com" if is_public else f"{_server(repository_url)}/api/v3"
        else:
            api = "/".join((_server(repository_url), *before, "api/v1"))
        return f"{api}/repos/{owner}/{name}/statuses/{commit}"


def _split(url: str) -> SplitResult:
    """Split the repository's URL. For an SSH address, split the one that it usually has on the web."""
    ssh = parse_ssh_address(url)
    return urlsplit(url if ssh is None else f"https://{ssh.host}/{ssh.path.lstrip('/')}")


def _server(url: str) -> str:
    parts = _split(url)
    return f"{parts.scheme}://{parts.netloc}"


def _path(url: str) -> str:
    """``user/repo`` for ``https://github.com/user/repo.git``."""
    return _split(url).path.strip("/").removesuffix(".git")
