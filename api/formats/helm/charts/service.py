"""Fetches, searches and renders charts for the API."""

from __future__ import annotations

import trio
from msgspec.structs import replace

from api.deps import Deps
from api.formats.helm.charts import dependencies, repository
from api.formats.helm.charts.child import render_apart
from api.formats.helm.charts.model import (
    ChartError,
    ChartRepository,
    ChartRequest,
    ChartSearch,
    ChartVersion,
    RenderedChart,
    RepositoryAt,
)
from runtime.engine.errors import LoginUnavailable

_MOST_AT_ONCE = 2
"""Each rendering may take up to 2 GiB."""


class HelmCharts:
    """One for each node, which limits the work at once. All methods raise ChartError."""

    def __init__(self, deps: Deps) -> None:
        self._logins = deps.logins
        self._urls = deps.urls
        self._slots = trio.CapacityLimiter(_MOST_AT_ONCE)
        self._searches = trio.CapacityLimiter(_MOST_AT_ONCE)

    async def fetch(self, source: ChartRepository, chart: str, version: str = "", *, devel: bool = False) -> bytes:
        """Return the archive of the newest version of `chart` that meets `version`, such as ``^1.2``.

        `chart` "" is the archive at the URL of `source` itself.
        """
        source = await self._add_login(source, chart)
        return await repository.fetch(self._urls, source, chart, version, devel=devel)

    async def _add_login(self, source: ChartRepository, chart: str) -> ChartRepository:
        if not (source.is_oci and source.namespace and source.username is None):
            return source
        try:
            login = await self._logins.login_for(f"{source.url.removeprefix('oci://')}/{chart}", source.namespace)
        except LoginUnavailable as error:
            raise ChartError(str(error)) from None
        return source if login is None else replace(source, username=login.username, password=login.password)

    async def complete(self, archive: bytes, repository_at: RepositoryAt) -> bytes:
        """Return the chart with the subcharts that Chart.yaml lists and `charts/` lacks."""
        return await dependencies.complete(archive, repository_at, self.fetch)

    async def search(self, source: ChartRepository, search: ChartSearch) -> list[ChartVersion]:
        """Return the charts of a repository by name, each with its newest version first."""
        async with self._searches:
            return await repository.search(self._urls, source, search)

    async def render(self, request: ChartRequest) -> RenderedChart:
        async with self._slots:
            return await render_apart(request)
