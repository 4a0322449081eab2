"""API routes for cloud providers, and for the instance types, SSH keys and networks that they offer."""

from msgspec.structs import replace

from api.dispatch.call import Call
from api.dispatch.crud_resource import declare_crud_resource, make_crud_routes
from api.http.errors import InvalidRequest, NotFound
from api.http.responses import Response
from api.interfaces.cloud_types import CloudNetwork, CloudRefusal, InstanceType, ProviderProblem, SshKey
from api.resources.listing import ListEndpointSpec
from api.resources.route import Route
from consensus.authorization.access import Access
from consensus.commands import CreateCloudProvider, DeleteCloudProvider, UpdateCloudProvider
from consensus.model.cloud_provider import CloudProvider

CLOUD_PROVIDER = declare_crud_resource(
    CloudProvider,
    about="Configure cloud providers, where the cluster creates machines.",
    columns={"NAME": "name", "TYPE": "provider_type", "REGION": "region", "SECRET": "secret", "PROJECT": "project"},
    path="/cloud/providers",
    listing=ListEndpointSpec("providers", CloudProvider),
)


async def _check_credentials(call: Call, provider: CloudProvider) -> None:
    """Raise InvalidRequest if the provider does not accept the credentials."""
    try:
        await call.deps.cloud.check(provider)
    except CloudRefusal as error:
        raise InvalidRequest(str(error)) from error


def _require_provider_name(call: Call) -> str:
    name = call.path["provider_name"]
    if name not in call.state.cloud_providers:
        raise NotFound(f"there is no cloud provider {name!r}")
    return name


async def list_instance_types(call: Call) -> Response:
    """List the instance types in a provider's region, cheapest first.

    If the provider's prices could not be fetched, `problems` gives the reason.
    """
    provider = _require_provider_name(call)
    offered = await call.deps.cloud.types(provider)
    # Sort, because providers return no stable order, and each page comes from a separate provider response.
    answer = await call.paginate(sorted(offered.types, key=_price_sort_key), lambda item: item)
    if not offered.price_problem:
        return answer
    return replace(answer, data={**answer.data, "problems": [ProviderProblem(provider, offered.price_problem)]})


def _price_sort_key(kind: InstanceType) -> tuple[float, float, int, str]:
    price = float("inf") if kind.hourly_price is None else kind.hourly_price
    return price, kind.cpu_cores, kind.memory_bytes, kind.name


async def list_ssh_keys(call: Call) -> Response:
    """List the SSH keys that are registered with a provider."""
    return await call.paginate(await call.deps.cloud.ssh_keys(_require_provider_name(call)), lambda item: item)


async def list_cloud_networks(call: Call) -> Response:
    """List the networks and subnets of a provider's region."""
    return await call.paginate(await call.deps.cloud.networks(_require_provider_name(call)), lambda item: item)


ROUTES = (
    *make_crud_routes(
        CLOUD_PROVIDER,
        CreateCloudProvider,
        UpdateCloudProvider,
        DeleteCloudProvider,
        changes=Access.ADMIN,
        check=_check_credentials,
    ),
    *(
        Route(
            method="GET",
            path=f"{CLOUD_PROVIDER.item_path}/{path}",
            access=Access.VIEW,
            permission="cloud-providers:read",
            handler=handler,
            listing=ListEndpointSpec(key, item),
        )
        for path, key, item, handler in (
            ("types", "types", InstanceType, list_instance_types),
            ("ssh-keys", "ssh_keys", SshKey, list_ssh_keys),
            ("networks", "networks", CloudNetwork, list_cloud_networks),
        )
    ),
)
RESOURCE_TYPES = (CLOUD_PROVIDER,)
