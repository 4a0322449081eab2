"""API routes for node pools: groups of cloud machines that autoscale with the demand of containers."""

from msgspec.structs import replace

from api.dispatch.call import Call
from api.dispatch.crud_resource import declare_crud_resource, make_crud_routes
from api.http.errors import InvalidRequest, NotFound
from api.interfaces.cloud_types import CloudRefusal, InstanceType
from api.resources.listing import ListEndpointSpec
from api.views.node_pool import NodePoolItem, make_node_pool_item
from consensus.authorization.access import Access
from consensus.commands import CreateNodePool, DeleteNodePool, UpdateNodePool
from consensus.model.node_pool import HOURS_PER_MONTH, NodePool

_MAX_SUGGESTED_TYPES = 10
NODE_POOL = replace(
    declare_crud_resource(
        NodePool,
        about="Manage node pools, whose cloud machines follow what containers need.",
        columns={
            "NAME": "name",
            "MACHINES": "machines",
            "READY": "ready",
            "MIN": "min",
            "MAX": "max",
            "PROVIDER": "provider",
            "TYPE": "instance_type",
            "COST/MONTH": "monthly_cost",
            "MESSAGE": "message",
        },
        path="/cloud/pools",
        listing=ListEndpointSpec("pools", NodePoolItem),
        item=lambda context, pool: make_node_pool_item(context.state, pool),
    ),
    has_own_commands=True,
)


async def _validate_pool(call: Call, pool: NodePool) -> None:
    """Check that the cloud provider can create the pool's machines within the pool's cost limit.

    Raises NotFound or InvalidRequest.
    """
    if pool.provider not in call.state.cloud_providers:
        known = ", ".join(sorted(call.state.cloud_providers)) or "none"
        raise NotFound(f"there is no cloud provider {pool.provider!r}; there are: {known}")
    old = call.state.node_pools.get(pool.name)
    if old and _get_fields_needing_validation(old) == _get_fields_needing_validation(pool):
        # Skip the provider's check, so that the pool's size limits can be changed while the provider is unreachable.
        return
    try:
        needs_price = pool.monthly_cost_limit is not None and pool.hourly_price is None
        answer = await call.deps.cloud.types(pool.provider, needs_prices=needs_price)
        offered = {each.name: each for each in answer.types}
        chosen = offered.get(pool.instance_type)
        if chosen is None:
            family = pool.instance_type[:2]
            similar = ", ".join(sorted(name for name in offered if name.startswith(family))[:_MAX_SUGGESTED_TYPES])
            raise InvalidRequest(
                f"instance_type: provider {pool.provider!r} has no type {pool.instance_type!r} in its region"
                + (f"; similar ones are: {similar}" if similar else "")
            )
        _check_monthly_cost_limit(pool, chosen, answer.price_problem)
        await call.deps.cloud.dry_run_machine_creation(f"{pool.name}-1", pool.machine_spec)
    except CloudRefusal as error:
        raise InvalidRequest(str(error)) from error


def _get_fields_needing_validation(pool: NodePool) -> tuple[object, ...]:
    return pool.machine_spec, pool.monthly_cost_limit, pool.hourly_price


def _check_monthly_cost_limit(pool: NodePool, chosen: InstanceType, problem: str) -> None:
    limit, price = pool.monthly_cost_limit, pool.hourly_price or chosen.hourly_price
    if limit is None:
        return
    if price is None:
        raise InvalidRequest(
            f"hourly_price: expected the price of {chosen.name!r}, because provider {pool.provider!r} does not tell it"
            + (f": {problem}" if problem else "")
        )
    least = price * HOURS_PER_MONTH * max(1, pool.min)
    if least > limit:
        machines = "one machine costs" if pool.min <= 1 else f"{pool.min} machines (min) cost"
        needed = f"{least:.2f} {chosen.currency}".strip()
        raise InvalidRequest(f"monthly_cost_limit: expected at least {needed}, which {machines} a month, got {limit:g}")


ROUTES = make_crud_routes(
    NODE_POOL, CreateNodePool, UpdateNodePool, DeleteNodePool, changes=Access.ADMIN, check=_validate_pool
)
RESOURCE_TYPES = (NODE_POOL,)
