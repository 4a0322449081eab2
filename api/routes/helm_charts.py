"""API routes to search, fetch and render Helm charts without installing them."""

from collections.abc import Mapping, Sequence
from typing import Any

import trio
from msgspec import Struct, field

from api.dispatch.call import Call
from api.formats.helm import masking
from api.formats.helm.chart_sources import ChartSource, fetch_chart_archive, render_chart, translate_chart_errors
from api.formats.helm.charts.model import ChartRepository, ChartSearchCriteria, ChartVersion
from api.formats.helm.releases import VIEW_VALUES_PERMISSION, find_deployed_revision, find_release_secret, load_revision
from api.formats.helm.repositories import list_repository_names, load_repository
from api.http.errors import ApiError
from api.http.parameter import Kind, Parameter
from api.http.responses import Response
from api.resources.route import Route
from api.stacks.source.stored_variables import list_secret_variables
from consensus.authorization.access import VIEW_ENV, Access
from consensus.model.namespace import DEFAULT, Name
lazy from api.formats.helm import secret_redaction
lazy from api.formats.helm.charts.service import HelmChartService

NAMESPACE = Parameter("namespace", description="the namespace of the release; by default `default`")


class HelmChartBody(ChartSource, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A chart to fetch on behalf of `namespace`, which defaults to the query's, or else to `default`."""

    namespace: Name | None = None


class HelmTemplateBody(HelmChartBody, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A chart to render. If the release `name` exists, the chart is rendered as for an upgrade of it."""

    name: Name
    values: dict[str, Any] = field(default_factory=dict)


class HelmTemplateAnswer(Struct, frozen=True, kw_only=True):
    """The Kubernetes objects rendered from a chart. `sources` names the template of each."""

    version: str
    app_version: str
    objects: list[dict[str, Any]]
    sources: list[str]
    notes: str


class HelmChartItem(Struct, frozen=True, kw_only=True):
    """A version of a chart in a repository.

    Attributes:
        name: the chart's name with its repository, such as ``bitnami/nginx``.
        app_version: the version of the application in the chart.
    """

    name: str
    version: str
    app_version: str
    description: str
    deprecated: bool


class HelmChartsAnswer(Struct, frozen=True, kw_only=True):
    """The charts that were found. `warnings` names the repositories that could not be searched."""

    charts: list[HelmChartItem]
    warnings: list[str]


class HelmChartAnswer(Struct, frozen=True, kw_only=True):
    """A downloaded chart. `archive` is its base64-encoded ``.tgz``."""

    archive: bytes


def _make_chart_items(repository: ChartRepository, versions: Sequence[ChartVersion]) -> list[HelmChartItem]:
    return [
        HelmChartItem(
            name=f"{repository.name}/{each.name}",
            version=each.version,
            app_version=each.app_version,
            description=each.description,
            deprecated=each.deprecated,
        )
        for each in versions
    ]


async def search_charts(call: Call) -> Response:
    """Search for charts in the configured repositories."""
    search = ChartSearchCriteria(
        keyword=call.query.text("keyword") or "",
        version=call.query.text("version") or "",
        all_versions=call.query.boolean("all_versions"),
        devel=call.query.boolean("devel"),
    )
    chosen = call.query.text("repository")
    found: dict[str, list[HelmChartItem]] = {}
    warnings: list[str] = []
    charts = call.services.get_or_create_singleton(HelmChartService)

    if chosen is not None:
        load_repository(call, chosen)

    async def look(name: str) -> None:
        try:
            repository = load_repository(call, name)
            versions = await translate_chart_errors(charts.search(repository, search))
        except ApiError as error:
            warnings.append(f"repository {name}: {error.message.removeprefix('chart: ')}")
            return
        # Use a thread, because a large repository has 20,000 versions.
        found[repository.name] = await trio.to_thread.run_sync(_make_chart_items, repository, versions)

    async with trio.open_nursery() as nursery:
        for name in list_repository_names(call.state) if chosen is None else [chosen]:
            nursery.start_soon(look, name)
    answer = HelmChartsAnswer(charts=[each for name in sorted(found) for each in found[name]], warnings=warnings)
    return Response(answer)


async def fetch_chart(call: Call) -> Response:
    """Download a Helm chart."""
    body = await call.decode_body(HelmChartBody)
    namespace = body.namespace or call.query.text(NAMESPACE.name) or DEFAULT
    call.identity.authorise_in_namespace(VIEW_ENV, namespace)
    return Response(HelmChartAnswer(archive=await fetch_chart_archive(call, body, namespace)))


async def template(call: Call) -> Response:
    """Render a Helm chart without installing it."""
    body = await call.decode_body(HelmTemplateBody)
    namespace = body.namespace or call.query.text(NAMESPACE.name) or DEFAULT
    call.identity.authorise_in_namespace(VIEW_ENV, namespace)
    secret = find_release_secret(call.state, namespace, body.name)
    number, known, present = 1, [], {}
    decrypted: set[str] = set()
    if secret is not None:
        call.identity.authorise_in_namespace(VIEW_VALUES_PERMISSION, namespace)
        deployed = load_revision(call, secret, find_deployed_revision(secret))
        number, known, present = secret.version + 1, deployed.objects, deployed.values
        decrypted = deployed.decrypted_texts
    values = secret_redaction.restore_redacted_values(body.values, present)
    made = await render_chart(
        call, body, name=body.name, namespace=namespace, values=values, revision=number, known=known
    )
    # A chart preserves the installed release's passwords by looking them up, so they must be redacted.
    secrets = secret_redaction.find_generated_secret_values(known, body.values)
    # The values that the client sent as hidden have been restored, and now appear in the objects.
    variables = set() if secret is None else {value for _, value in list_secret_variables(call, namespace)}
    variables |= decrypted - secret_redaction.select_secrets_found_in_values(decrypted, body.values)
    answer = HelmTemplateAnswer(
        version=made.version,
        app_version=made.app_version,
        objects=[
            masking.mask_secrets_in_document(secret_redaction.redact_secret_object(each, secrets), variables)
            for each in made.objects
        ],
        sources=made.sources,
        notes=masking.mask_secrets_in_text(made.notes, secrets | variables),
    )
    return Response(answer)


_DEPLOYER_ACCESS: Mapping[str, Any] = {"access": VIEW_ENV.access, "permission": VIEW_ENV.permission, "sifted": True}
"""Access rules for users who may deploy in at least one namespace, because repositories may have credentials."""
ROUTES = (
    Route(
        method="GET",
        path="/helm/charts",
        **_DEPLOYER_ACCESS,
        handler=search_charts,
        parameters=(
            Parameter("keyword", description="a part of the name, the description or a keyword"),
            Parameter("repository", description="the repository to search; by default all"),
            Parameter("version", description="a constraint such as ^1.2; by default the newest release"),
            Parameter("all_versions", Kind.BOOLEAN, "whether to return all versions of each chart"),
            Parameter("devel", Kind.BOOLEAN, "whether pre-releases count"),
        ),
        answer=HelmChartsAnswer,
        batchable=False,
    ),
    Route(
        method="POST",
        path="/helm/charts/fetch",
        **_DEPLOYER_ACCESS,
        handler=fetch_chart,
        body=HelmChartBody,
        answer=HelmChartAnswer,
        batchable=False,
        replicated=False,
    ),
    Route(
        method="POST",
        path="/helm/templates",
        access=Access.SELF,
        handler=template,
        parameters=(NAMESPACE,),
        body=HelmTemplateBody,
        answer=HelmTemplateAnswer,
        batchable=False,
        replicated=False,
    ),
)
