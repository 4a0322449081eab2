"""Fetches, searches and renders Helm charts for the API."""

import trio

from api.deps import Deps
from api.formats.helm.charts import repository
from api.formats.helm.charts.child import render_in_child_process
from api.formats.helm.charts.model import (
    ChartRenderRequest,
    ChartRepository,
    ChartSearchCriteria,
    ChartVersion,
    RenderedChart,
    RepositoryResolver,
)
lazy from api.formats.helm.charts.dependencies import add_missing_subcharts

_MAX_CONCURRENT = 2
"""The limit on concurrent renders, and on concurrent searches. Each render may use up to 2 GiB."""


class HelmChartService:
    """A node's Helm chart service, which limits concurrent work. All methods may raise ChartError."""

    def __init__(self, deps: Deps) -> None:
        self._logins = deps.logins
        self._urls = deps.urls
        self._slots = trio.CapacityLimiter(_MAX_CONCURRENT)
        self._searches = trio.CapacityLimiter(_MAX_CONCURRENT)

    async def fetch(self, source: ChartRepository, chart: str, version: str = "", *, devel: bool = False) -> bytes:
        """Return the archive of the newest version of `chart` that satisfies `version`, such as ``^1.2``.

        If `chart` is "", the URL of `source` is itself the archive.
        """
        return await repository.fetch(self._urls, source, chart, version, devel=devel, logins=self._logins)

    async def complete(self, archive: bytes, repository_at: RepositoryResolver) -> bytes:
        """Return the chart archive after adding the subcharts that Chart.yaml lists but `charts/` lacks."""
        return await add_missing_subcharts(archive, repository_at, self.fetch)

    async def search(self, source: ChartRepository, search: ChartSearchCriteria) -> list[ChartVersion]:
        """Return the matching chart versions in a repository, sorted by name and then newest first."""
        async with self._searches:
            return await repository.search(self._urls, source, search)

    async def render(self, request: ChartRenderRequest) -> RenderedChart:
        async with self._slots:
            return await render_in_child_process(request)
