"""Repositories, requests for charts and their results, as values."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any
from urllib.parse import unquote

from msgspec import Struct
from msgspec.structs import force_setattr

from consensus.model.urls import without_login


class ChartError(Exception):
    """A chart, its values or a repository is invalid. The text is for the user."""


class ChartRepository(Struct, frozen=True, kw_only=True):
    """A repository.

    Attributes:
        name: "" if it was not added to the cluster.
        url: begins with ``https://``, ``http://`` or ``oci://``. A login in it becomes `username` and `password`.
        namespace: whose logins to image registries count for ``oci://``, if there is no username.
    """

    name: str = ""
    url: str
    username: str | None = None
    password: str | None = None
    namespace: str = ""

    def __post_init__(self) -> None:
        """Answers and errors show the URL."""
        if (plain := without_login(self.url)) != self.url:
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
        # Without the password, in case that an error or a log line contains it.
        return f"ChartRepository({self.name!r}, {self.url!r})"


class ChartRequest(Struct, frozen=True, kw_only=True):
    """A chart to render for a release.

    Attributes:
        archive: the chart as ``.tgz``.
        known: the objects of the release so far, which `lookup` finds.
        checks_values: whether the chart's schema must fit.
    """

    archive: bytes
    values: dict[str, Any]
    name: str
    namespace: str
    revision: int = 1
    known: list[dict[str, Any]] = []
    checks_values: bool = True


class RenderedChart(Struct, frozen=True, kw_only=True):
    """A chart as Kubernetes objects. `sources`: the template of each, such as ``nginx/templates/svc.yaml``."""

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


class ChartSearch(Struct, frozen=True, kw_only=True):
    """Which charts to find.

    Attributes:
        keyword: a part of the name, the description or a keyword, in any case; "" for all.
        version: a constraint; by default the newest release.
        all_versions: whether to return all versions, and not the newest one.
        devel: whether pre-releases count.
    """

    keyword: str = ""
    version: str = ""
    all_versions: bool = False
    devel: bool = False


RepositoryAt = Callable[[str], ChartRepository | None]
"""The repository that a chart's dependency names: by its URL, or by its name as ``@name`` or ``alias:name``."""


def overlay_values(below: dict[str, Any], above: dict[str, Any]) -> dict[str, Any]:
    """Return the values `above` over those `below`, mapping by mapping."""
    result = dict(below)
    for key, value in above.items():
        both = isinstance(value, dict) and isinstance(result.get(key), dict)
        result[key] = overlay_values(result[key], value) if both else value
    return result
