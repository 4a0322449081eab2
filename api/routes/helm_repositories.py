"""API routes to list, add and remove Helm chart repositories."""

from msgspec import Struct

from api.dispatch.batch import run_atomically
from api.dispatch.call import Call
from api.dispatch.resource_routes import make_list_route
from api.formats.helm.chart_sources import validate_repository_url
from api.formats.helm.charts.model import ChartRepository
from api.formats.helm.repositories import find_repository_secret, list_repository_names, plan_repository_write
from api.formats.helm.storage_secrets import plan_secret_deletion
from api.http.errors import NotFound
from api.http.responses import Message, Response
from api.resources.listing import ListEndpointSpec
from api.resources.name_resolution import get_read_permission
from api.resources.resource_type import ResourceType
from api.resources.route import Route
from consensus.authorization.access import Access
from consensus.model.address_validation import without_credentials
from consensus.model.namespace import DEFAULT, Name
from consensus.store.state import State


class HelmRepositoryItem(Struct, frozen=True, kw_only=True):
    """A Helm chart repository."""

    name: str
    url: str
    is_oci: bool


class HelmRepositoryBody(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A Helm chart repository to add. For an OCI registry, `url` is its host and path, optionally with ``oci://``."""

    name: Name
    url: str
    username: str | None = None
    password: str | None = None
    is_oci: bool = False


class HelmRepositoryAnswer(HelmRepositoryItem, frozen=True, kw_only=True):
    message: str


def _make_repository_item(state: State, name: str) -> HelmRepositoryItem:
    secret = find_repository_secret(state, name)
    url = "" if secret is None else without_credentials(secret.labels.get("url", ""))
    return HelmRepositoryItem(name=name, url=url, is_oci=ChartRepository(url=url).is_oci)


HELM_REPOSITORY = ResourceType(
    name="HelmRepository",
    plural="helm_repositories",
    permission="",
    access=Access.SELF,
    has=lambda state, key: find_repository_secret(state, key) is not None,
    order=list_repository_names,
    item=lambda context, key: _make_repository_item(context.state, key),
    visible=lambda context, key: context.identity.get_allowed_namespaces(get_read_permission("secrets")).holds(DEFAULT),
    listing=ListEndpointSpec("repositories", HelmRepositoryItem),
)


async def add_repository(call: Call) -> Response:
    """Add a Helm repository, or change its credentials.

    The credentials are stored as a secret in the namespace `default`.
    """
    body = await call.decode_body(HelmRepositoryBody)
    url = validate_repository_url(f"oci://{body.url}" if body.is_oci and "://" not in body.url else body.url, "url")
    repository = ChartRepository(name=body.name, url=url, username=body.username, password=body.password)
    is_known = find_repository_secret(call.state, body.name) is not None
    await run_atomically(call, [plan_repository_write(call.state, repository)], titles=[f"repository {body.name}"])
    answer = HelmRepositoryAnswer(
        name=body.name, url=repository.url, is_oci=repository.is_oci, message="Repository added successfully"
    )
    return Response(answer, status=200 if is_known else 201)


async def remove_repository(call: Call) -> Response:
    """Remove a Helm repository. Releases installed from it are kept."""
    name = call.path["repository_name"]
    secret = find_repository_secret(call.state, name)
    if secret is None:
        raise NotFound(f"there is no repository {name!r}")
    await run_atomically(call, [plan_secret_deletion(secret)], titles=[f"repository {name}"])
    return Response(Message(name=name, message="Repository removed successfully"))


ROUTES = (
    make_list_route(
        HELM_REPOSITORY, "/helm/repositories", "helm_repositories.list_repositories", "List the Helm repositories."
    ),
    Route(
        method="POST",
        path="/helm/repositories",
        access=Access.SELF,
        handler=add_repository,
        body=HelmRepositoryBody,
        answer=HelmRepositoryAnswer,
        status=201,
        other_answers=((200, HelmRepositoryAnswer),),
        batchable=False,
        replicated=False,
    ),
    Route(
        method="DELETE",
        path="/helm/repositories/{repository_name}",
        access=Access.SELF,
        handler=remove_repository,
        answer=Message,
        batchable=False,
        replicated=False,
    ),
)
RESOURCE_TYPES = (HELM_REPOSITORY,)
