"""API routes for failure impact analysis: what would stop if a machine failed, per stack and per node."""

from collections.abc import Collection, Iterator, Sequence

import trio

from api.dispatch.call import Call
from api.http.responses import Response
from api.resources.name_resolution import get_read_permission
from api.resources.route import Route
from api.routes.stacks import require_visible_stack_apps
from api.views.failure_impact import Fate, NodeFailureImpact, Survival, list_hosting_nodes, summarise_failure_impact
from api.views.volume_replication import ReplicationView, make_replication_view
from consensus.authorization.access import Access
from consensus.model.app import App
from consensus.model.volume import Volume
from consensus.store import secondary_indexes


async def _evaluate_failure_impact(
    call: Call, node_ids: Collection[str], apps: Sequence[App], volumes: Sequence[Volume] = ()
) -> Survival:
    context, voters = call.read_context, call.deps.cluster.voters
    state, sees_volumes = context.state, call.identity.get_allowed_namespaces(get_read_permission("volumes"))
    homeless = await trio.to_thread.run_sync(
        lambda: {each: call.deps.explain_homeless(state, each) for each in node_ids}
    )

    def find_copies(volume: Volume) -> ReplicationView | None:
        return make_replication_view(
            state, volume, context.containers_by_volume, context.mirrors.read, with_zones=False
        )

    def list_fates() -> Iterator[Fate]:
        for number, node_id in enumerate(sorted(node_ids)):
            loss = NodeFailureImpact(state, node_id, voters=voters, homeless=homeless[node_id], find_copies=find_copies)
            fates = loss.list_impacts(apps, volumes)
            yield from (each for each in fates if each.kind != "volume" or sees_volumes.holds(each.namespace))
            # The impact on domains is the same for every node, so report it once.
            if number == 0 and any(app.spec.routes for app in apps):
                yield loss.evaluate_domain_impact()

    fates = list(list_fates())
    return summarise_failure_impact(list(list_fates()) if await context.fetch_live_statuses() else fates)


async def get_stack_survival(call: Call) -> Response:
    """Get how a stack would be affected by the failure of each machine that holds its replicas or data."""
    apps = require_visible_stack_apps(call)
    return Response(await _evaluate_failure_impact(call, list_hosting_nodes(call.state, apps), apps))


async def get_node_survival(call: Call) -> Response:
    """Get the impact of this node's failure on the apps and volumes that you can view."""
    state, node = call.state, call.require_row_named_in_path(call.state.nodes, "node_id", "node")
    sees_apps = call.identity.get_allowed_namespaces(get_read_permission("apps"))
    apps = (state.apps.get(name) for name in sorted({task.app for task in state.list_node_tasks(node.id)}))
    volumes = (state.volumes[name] for name in state.find(secondary_indexes.VOLUMES_BY_NODE, node.id))
    visible = [app for app in apps if app is not None and sees_apps.holds(app.spec.namespace)]
    return Response(
        await _evaluate_failure_impact(
            call, [node.id], visible, [each for each in volumes if each.is_bound and not each.snapshot]
        )
    )


ROUTES = (
    Route(
        method="GET",
        path="/stacks/{stack_name}/survival",
        access=Access.SELF,
        handler=get_stack_survival,
        answer=Survival,
    ),
    Route(
        method="GET",
        path="/nodes/{node_id}/survival",
        access=Access.VIEW,
        permission="nodes:read",
        handler=get_node_survival,
        answer=Survival,
    ),
)
