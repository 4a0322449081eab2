"""Settings for reporting pipeline run results to a git server as commit statuses."""

from collections.abc import Iterator
from typing import Annotated, Literal
from urllib.parse import SplitResult, quote, urlsplit

from msgspec import Meta, Struct

from consensus.model.namespace import Name
from consensus.model.ssh import parse_ssh_address


class CommitStatus(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, omit_defaults=True):
    """The git server API to which the results of pipeline runs are posted as commit statuses.

    Attributes:
        type: the software of the git server.
        secret: the name of a secret with an access token that may set statuses; by default `repository_secret`.
        api_url: the URL of the server's API, if it cannot be derived from the repository URL.
    """

    type: Literal["github", "gitea", "forgejo", "gitlab"]
    secret: Name | None = None
    api_url: Annotated[str, Meta(max_length=2048)] = ""

    def problems(self, repository_url: str) -> Iterator[tuple[str, str]]:
        """Yield an error unless `repository_url`, which must be a valid URL, ends with /OWNER/NAME."""
        if "/" not in _get_repository_path(repository_url):
            yield "type", f"expected a repository_url that ends with /OWNER/NAME, got {repository_url!r}"

    def url(self, repository_url: str, commit: str) -> str:
        """Return the API URL for posting the status of `commit`."""
        path = _get_repository_path(repository_url)
        if self.type == "gitlab":
            api = self.api_url or f"{_get_server_url(repository_url)}/api/v4"
            # If GitLab is served under a path prefix, that prefix is not part of the project path.
            prefix = urlsplit(api).path.removesuffix("/").removesuffix("/api/v4").strip("/")
            return f"{api.rstrip('/')}/projects/{quote(path.removeprefix(f'{prefix}/'), safe='')}/statuses/{commit}"
        *before, owner, name = path.split("/")
        if self.api_url:
            api = self.api_url.rstrip("/")
        elif self.type == "github":
            is_public = _split_repository_url(repository_url).hostname == "github.com"
            api = "https://api.github.com" if is_public else f"{_get_server_url(repository_url)}/api/v3"
        else:
            api = "/".join((_get_server_url(repository_url), *before, "api/v1"))
        return f"{api}/repos/{owner}/{name}/statuses/{commit}"


def _split_repository_url(url: str) -> SplitResult:
    """Split a repository URL into its parts. An SSH address is first converted to its usual HTTPS form."""
    ssh = parse_ssh_address(url)
    return urlsplit(url if ssh is None else f"https://{ssh.host}/{ssh.path.lstrip('/')}")


def _get_server_url(url: str) -> str:
    parts = _split_repository_url(url)
    return f"{parts.scheme}://{parts.netloc}"


def _get_repository_path(url: str) -> str:
    """Return the repository path: ``user/repo`` for ``https://github.com/user/repo.git``."""
    return _split_repository_url(url).path.strip("/").removesuffix(".git")
