"""Data types for Helm chart repositories, render requests, searches and their results."""

from collections.abc import Callable
from typing import Any
from urllib.parse import unquote

from msgspec import Struct
from msgspec.structs import force_setattr

from consensus.model.address_validation import without_credentials


class ChartError(Exception):
    """A chart, its values or a repository is invalid. The message is shown to the user."""


class ChartRepository(Struct, frozen=True, kw_only=True):
    """A Helm chart repository.

    Attributes:
        name: the repository's name; "" if it was not added to the cluster.
        url: begins with ``https://``, ``http://`` or ``oci://``. Credentials in it are moved to `username` and
            `password`.
        namespace: the namespace whose image registry credentials are used for ``oci://`` if there is no username.
    """

    name: str = ""
    url: str
    username: str | None = None
    password: str | None = None
    namespace: str = ""

    def __post_init__(self) -> None:
        """Move any credentials out of the URL, because responses and errors show the URL."""
        if (plain := without_credentials(self.url)) != self.url:
            login = self.url.partition("://")[2].partition("/")[0].rpartition("@")[0]
            username, _, password = login.partition(":")
            force_setattr(self, "url", plain)
            force_setattr(self, "username", unquote(username))
            force_setattr(self, "password", unquote(password))

    @property
    def is_oci(self) -> bool:
        return self.url.startswith("oci://")

    def __str__(self) -> str:
        return self.name or self.url

    def __rich_repr__(self) -> list[tuple[str, Any]]:
        return [("name", self.name), ("url", self.url)]

    def __repr__(self) -> str:
        # Omit the password, in case this ends up in an error or a log line.
        return f"ChartRepository({self.name!r}, {self.url!r})"


class ChartRenderRequest(Struct, frozen=True, kw_only=True):
    """A request to render a chart for a release.

    Attributes:
        archive: the chart as ``.tgz``.
        known: the release's existing objects, which the template function `lookup` can find.
        checks_values: whether to validate the values against the chart's schema.
    """

    archive: bytes
    values: dict[str, Any]
    name: str
    namespace: str
    revision: int = 1
    known: list[dict[str, Any]] = []
    checks_values: bool = True


class RenderedChart(Struct, frozen=True, kw_only=True):
    """A chart rendered to Kubernetes objects.

    `sources` names the template of each object, such as ``nginx/templates/svc.yaml``.
    """

    chart: str
    version: str
    app_version: str = ""
    objects: list[dict[str, Any]] = []
    sources: list[str] = []
    notes: str = ""


class ChartVersion(Struct, frozen=True, kw_only=True):
    """A version of a chart, as the index of its repository describes it."""

    name: str
    version: str
    app_version: str = ""
    description: str = ""
    deprecated: bool = False


class ChartSearchCriteria(Struct, frozen=True, kw_only=True):
    """The criteria of a chart search.

    Attributes:
        keyword: a case-insensitive substring of the name, the description or a keyword; "" matches all charts.
        version: a version constraint. Defaults to the newest release.
        all_versions: whether to return all versions rather than only the newest.
        devel: whether to include pre-releases.
    """

    keyword: str = ""
    version: str = ""
    all_versions: bool = False
    devel: bool = False


RepositoryResolver = Callable[[str], ChartRepository | None]
"""A function that resolves a dependency's repository, given as a URL, ``@name`` or ``alias:name``."""


def overlay_values(below: dict[str, Any], above: dict[str, Any]) -> dict[str, Any]:
    """Merge the values `above` over `below`, recursing into mappings."""
    result = dict(below)
    for key, value in above.items():
        both = isinstance(value, dict) and isinstance(result.get(key), dict)
        result[key] = overlay_values(result[key], value) if both else value
    return result
