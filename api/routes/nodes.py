"""API routes to list, drain, label and remove nodes."""

from collections.abc import Iterable, Iterator

from msgspec import Struct, field

from api.dispatch.call import Call, raise_for_problems
from api.dispatch.resource_routes import make_detail_route, make_list_route
from api.http.errors import Conflict, InvalidRequest
from api.http.parameter import Kind, Parameter
from api.http.responses import Message, Response
from api.resources.listing import ListEndpointSpec
from api.resources.resource_type import ResourceType
from api.resources.route import Route
from api.resources.subject import RouteTargetRow
from api.routes.removed_node_lockout import lock_out
from api.views.node import VIEW_CONTAINERS, NodeDetail, NodeItem, make_node_detail, make_node_item
from consensus.authorization.access import Access, RequiredPermission
from consensus.commands import ChangeNodeLabels, LabelNode, RemoveNode, SetMaintenance
from consensus.log.feature_levels import GUARDED_BACKUPS
from consensus.model.node import Node, Taint
from consensus.model.operation import OperationStep
from consensus.queries.backups.stack_backups import REPLACE_REPOSITORY
from consensus.queries.nodes.leave_checks import describe_left_behind
from consensus.queries.operations.operation_conflicts import describe_wait, list_node_conflicts

Problems = Iterator[tuple[str, str]]
TAINT_EFFECTS = ("NoSchedule", "PreferNoSchedule", "NoExecute")
_ROTATE_KEYS_PERMISSION = RequiredPermission(Access.ADMIN, "cluster:update")


class MaintenanceBody(Struct, frozen=True, forbid_unknown_fields=True):
    enable: bool
    drain: bool = False


class LockOutBody(Struct, frozen=True, forbid_unknown_fields=True):
    """An optional request body for removing a node and rotating the keys that it knows.

    Attributes:
        force: whether to remove the node even if it has containers.
    """

    force: bool = False


class LabelsBody(Struct, frozen=True, forbid_unknown_fields=True):
    """A request to replace a node's user-defined labels. `taints`, if given, replaces all its taints."""

    labels: dict[str, str] = field(default_factory=dict)
    taints: list[Taint] | None = None


class TaintName(Struct, frozen=True, forbid_unknown_fields=True):
    """A selector for the taints with a given key. If `effect` is omitted, it matches any effect."""

    key: str
    effect: str = ""


class LabelChangesBody(Struct, frozen=True, forbid_unknown_fields=True):
    """A request to change individual labels and taints of a node.

    Attributes:
        labels: the labels to set. A null value removes the label.
        remove_taints: the taints to remove, regardless of their value. An entry without `effect` matches any effect.
    """

    labels: dict[str, str | None] = field(default_factory=dict)
    add_taints: list[Taint] = field(default_factory=list)
    remove_taints: list[TaintName] = field(default_factory=list)


def require_node(call: Call) -> Node:
    """Return the node named in the request path. Raises NotFound."""
    return call.require_row_named_in_path(call.state.nodes, "node_id", "node")


NODE = ResourceType(
    name="Node",
    plural="nodes",
    permission="nodes:read",
    table="nodes",
    item=lambda context, key: make_node_item(context.state, context.cluster, context.members, context.state.nodes[key]),
    detail=lambda context, key: make_node_detail(
        context.state,
        context.cluster,
        context.state.nodes[key],
        reach=context.identity.get_allowed_namespaces(VIEW_CONTAINERS),
    ),
    listing=ListEndpointSpec("nodes", NodeItem),
    type=NodeDetail,
    hidden=frozenset({"containers"}),
)


async def set_maintenance(call: Call) -> Response:
    """Change the maintenance mode of a node. `drain` moves its containers to other nodes."""
    node_id = call.path["node_id"]
    body = await call.decode_body(MaintenanceBody)
    await call.propose(SetMaintenance(node_id=node_id, enable=body.enable, drain=body.drain))
    done = "Node put into maintenance mode" if body.enable else "Node taken out of maintenance mode"
    return Response(Message(id=node_id, message=done))


async def set_labels(call: Call) -> Response:
    """Replace the labels of a node and, if given, its taints."""
    node = require_node(call)
    body = await call.decode_body(LabelsBody)
    taints = node.taints if body.taints is None else body.taints
    raise_for_problems(_list_taint_problems("taints", taints))
    await call.propose(LabelNode(node_id=node.id, labels=body.labels, taints=taints))
    return Response(Message(id=node.id, message="Node labelled successfully"))


def _list_taint_problems(path: str, taints: Iterable[Taint | TaintName], *, any_effect: bool = False) -> Problems:
    for i, taint in enumerate(taints):
        if taint.effect not in TAINT_EFFECTS and not (any_effect and not taint.effect):
            yield f"{path}[{i}].effect", f"expected one of {', '.join(TAINT_EFFECTS)}, got {taint.effect!r}"
        if not taint.key:
            yield f"{path}[{i}].key", "expected a key"


async def change_labels(call: Call) -> Response:
    """Change individual labels and taints of a node."""
    node = require_node(call)
    body = await call.decode_body(LabelChangesBody)
    raise_for_problems(_list_taint_problems("add_taints", body.add_taints))
    raise_for_problems(_list_taint_problems("remove_taints", body.remove_taints, any_effect=True))
    if "" in body.labels:
        raise InvalidRequest("labels: expected a key, got an empty one")
    removed = [Taint(key=name.key, effect=name.effect) for name in body.remove_taints]
    await call.propose(
        ChangeNodeLabels(node_id=node.id, labels=body.labels, add_taints=body.add_taints, remove_taints=removed)
    )
    changed = "labelled" if body.labels or not (body.add_taints or body.remove_taints) else "tainted"
    return Response(Message(id=node.id, message=f"Node {changed} successfully"))


async def remove_node(call: Call) -> Response:
    """Remove a node from the cluster.

    With `force`, the node is removed even if it has containers or is the writer of replicated volumes.
    """
    node_id = call.path["node_id"]
    await call.propose(RemoveNode(node_id=node_id, force=call.query.boolean("force")))
    message = (
        "Node removed successfully. Its machine still knows the join token, the cluster's keys and all secrets:"
        f" unless you trust it, run `hivemind node rm {node_id} --rotate-keys`"
    )
    return Response(Message(id=node_id, message=message))


async def lock_out_node(call: Call) -> Response:
    """Remove a node and rotate the credentials that it knows.

    The node may already have been removed. The join token and the keys for gossip, secrets and logins are rotated,
    which ends all sessions.
    """
    node_id = call.path["node_id"]
    body = await call.decode_body(LockOutBody) if await call.has_body() else LockOutBody()
    call.identity.authorise(_ROTATE_KEYS_PERMISSION)
    if node_id == call.deps.cluster.node_id:
        raise Conflict(f"node {node_id} would learn the new keys: send this request to another node")
    if node_id in call.state.nodes or node_id not in call.state.removed_nodes:
        await call.propose(RemoveNode(node_id=node_id, force=body.force))
    await lock_out(call, node_id)
    message = (
        "Node removed successfully. The join token and the keys of gossip, secrets and logins were replaced: log in"
        f" again{', and give the secrets new values' if call.state.secrets else ''}. The machine still has"
        " the key of the CA, which `hivemind cluster rotate-ca` replaces"
    )
    if call.state.backup_policy is not None:
        paused = " Backups of the cluster state pause until then." * (call.state.feature_level >= GUARDED_BACKUPS)
        message = (
            f"{message}. It can also read and change the backups, so first {REPLACE_REPOSITORY}.{paused}"
            " `hivemind backup restore --from` reads the old repository"
        )
    return Response(Message(id=node_id, message=message))


async def leave(call: Call) -> Response:
    """Drain a node and make it leave the cluster.

    Its containers and replicated volumes move to other nodes, and then its daemon stops.
    """
    node = require_node(call)
    await call.deps.upkeep.ask_node_to_leave(node.id)
    call.note()
    claims = list_node_conflicts(call.state, OperationStep.LEAVE, node.id)
    warnings = describe_left_behind(call.state, node.id)
    warnings += [
        f"the node is {describe_wait(each)}"
        for each in claims
        if call.identity.get_allowed_namespaces(VIEW_CONTAINERS).holds(each.stack)
    ]
    return Response(Message(id=node.id, message="Node is draining and will leave the cluster", warnings=warnings))


_NODE = RouteTargetRow("nodes", "node_id")
ROUTES = (
    make_list_route(NODE, "/nodes", "nodes.list_nodes", "List the nodes."),
    make_detail_route(
        NODE, "/nodes/{node_id}", _NODE, "nodes.get_node", "Get a node with its containers, taints and network."
    ),
    Route(
        method="DELETE",
        path="/nodes/{node_id}",
        access=Access.ADMIN,
        permission="nodes:delete",
        handler=remove_node,
        parameters=(Parameter("force", Kind.BOOLEAN, "remove the node even if it has containers"),),
        answer=Message,
        subject=_NODE,
    ),
    Route(
        method="POST",
        path="/nodes/{node_id}/lock-out",
        access=Access.ADMIN,
        permission="nodes:delete",
        handler=lock_out_node,
        body=LockOutBody,
        answer=Message,
        replicated=False,
    ),
    Route(
        method="POST",
        path="/nodes/{node_id}/maintenance",
        access=Access.ADMIN,
        permission="nodes:update",
        handler=set_maintenance,
        body=MaintenanceBody,
        answer=Message,
        subject=_NODE,
    ),
    Route(
        method="PUT",
        path="/nodes/{node_id}/labels",
        access=Access.ADMIN,
        permission="nodes:update",
        handler=set_labels,
        body=LabelsBody,
        answer=Message,
        subject=_NODE,
    ),
    Route(
        method="PATCH",
        path="/nodes/{node_id}/labels",
        access=Access.ADMIN,
        permission="nodes:update",
        handler=change_labels,
        body=LabelChangesBody,
        answer=Message,
        subject=_NODE,
    ),
    Route(
        method="POST",
        path="/nodes/{node_id}/leave",
        access=Access.ADMIN,
        permission="nodes:delete",
        handler=leave,
        answer=Message,
        replicated=False,
    ),
)
RESOURCE_TYPES = (NODE,)
