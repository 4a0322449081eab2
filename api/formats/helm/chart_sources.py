"""Fetches and renders the Helm chart that an API request names."""

from collections.abc import Awaitable
from typing import Any

from msgspec import Struct
from msgspec.structs import replace

from api.dispatch.call import Call, raise_for_problems
from api.formats.helm.charts.model import ChartError, ChartRenderRequest, ChartRepository, RenderedChart
from api.formats.helm.repositories import find_repository_secret, load_repositories, load_repository
from api.http.errors import InvalidRequest
from api.specs.stored_input_guard import limit_to_author_permissions
from consensus.model.address_validation import url_problems, without_credentials
lazy from api.formats.helm.charts.service import HelmChartService


class ChartSource(Struct, frozen=True, kw_only=True):
    """Identifies a Helm chart and where to fetch it.

    Attributes:
        chart: ``bitnami/nginx`` with the name of a repository, ``oci://ghcr.io/org/chart``, or the URL of an archive.
        version: a version or a constraint such as ``^1.2``. Defaults to the newest.
        devel: whether to include pre-releases.
        archive: the chart itself, as a base64-encoded ``.tgz``, instead of one from a repository.
        repo: the URL of the repository of `chart`, if that repository has not been added to the cluster.
        username: the user name for `repo`, together with `password`.
        skip_schema_validation: whether to accept values that violate the chart's schema.
    """

    chart: str
    version: str = ""
    devel: bool = False
    archive: bytes | None = None
    repo: str | None = None
    username: str | None = None
    password: str | None = None
    skip_schema_validation: bool = False

    def __rich_repr__(self) -> list[tuple[str, Any]]:
        return [("chart", without_credentials(self.chart)), ("version", self.version)]

    def __repr__(self) -> str:
        # Omit the password and the values, which may be secret, in case this ends up in an error or a log line.
        return f"{type(self).__name__}({without_credentials(self.chart)!r})"


async def translate_chart_errors[T](work: Awaitable[T], field: str = "chart") -> T:
    """Await `work`, converting a ChartError into an InvalidRequest that names `field`."""
    try:
        return await work
    except ChartError as error:
        raise InvalidRequest(f"{field}: {error}") from None


async def fetch_chart_archive(call: Call, source: ChartSource, namespace: str) -> bytes:
    """Fetch a chart as ``.tgz`` on behalf of `namespace`. Raises ApiError."""
    if source.archive is not None:
        return source.archive
    repository, chart = _locate_chart(call, source)
    if source.repo is None and "://" not in source.chart:
        limit_to_author_permissions(call, find_repository_secret(call.state, source.chart.partition("/")[0]), namespace)
    repository = replace(repository, namespace=namespace)
    return await translate_chart_errors(
        call.services.get_or_create_singleton(HelmChartService).fetch(
            repository, chart, source.version, devel=source.devel
        )
    )


def _locate_chart(call: Call, source: ChartSource) -> tuple[ChartRepository, str]:
    """Return a chart's repository, and the chart's name in that repository."""
    chart = source.chart
    if source.repo is not None:
        url = validate_repository_url(source.repo, "repo")
        return ChartRepository(url=url, username=source.username, password=source.password), chart
    if "://" in chart:
        url = validate_repository_url(chart, "chart")
        place, name = (url.rpartition("/")[0], url.rpartition("/")[2]) if url.startswith("oci://") else (url, "")
        login: ChartSource | ChartRepository = source
        if source.username is None:
            login = next((each for each in load_repositories(call) if url.startswith(f"{each.url}/")), login)
        return ChartRepository(url=place, username=login.username, password=login.password), name
    name, slash, rest = chart.partition("/")
    if not slash or not rest:
        raise InvalidRequest(f"chart: expected REPOSITORY/CHART, oci://… or the URL of an archive, got {chart!r}")
    return load_repository(call, name), rest


def validate_repository_url(text: str, field: str) -> str:
    """Validate and normalise a repository URL. Raises InvalidRequest."""
    url = text.strip().rstrip("/")
    if not url.startswith(("https://", "http://", "oci://")) or not url.partition("://")[2].strip("/"):
        raise InvalidRequest(
            f"{field}: expected https://, http:// or oci:// with a host, got {without_credentials(text)!r}"
        )
    raise_for_problems(url_problems(field, url.replace(" ", "%20"), ("https", "http", "oci"), login=True))
    return url


async def render_chart(
    call: Call,
    source: ChartSource,
    *,
    name: str,
    namespace: str,
    values: dict[str, Any],
    revision: int,
    known: list[dict[str, Any]],
) -> RenderedChart:
    """Fetch and render a chart. Raises ApiError."""
    charts = call.services.get_or_create_singleton(HelmChartService)
    archive = await fetch_chart_archive(call, source, namespace)
    if source.archive is not None:
        added = [replace(each, namespace=namespace) for each in load_repositories(call)]

        def repository_at(place: str) -> ChartRepository | None:
            if place.startswith(("@", "alias:")):
                name = place.removeprefix("@").removeprefix("alias:")
                limit_to_author_permissions(call, find_repository_secret(call.state, name), namespace)
                return next((each for each in added if each.name == name), None)
            url = place.rstrip("/")
            found = next((each for each in added if each.url == url), None)
            is_url = url.startswith(("https://", "http://", "oci://"))
            return found or (ChartRepository(url=url, namespace=namespace) if is_url else None)

        archive = await translate_chart_errors(charts.complete(archive, repository_at), "archive")
    request = ChartRenderRequest(
        archive=archive,
        values=values,
        name=name,
        namespace=namespace,
        revision=revision,
        known=known,
        checks_values=not source.skip_schema_validation,
    )
    return await translate_chart_errors(charts.render(request))
