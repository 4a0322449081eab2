"""API routes to list, pull and prune the container images on the nodes."""

from collections.abc import Iterable
from typing import Annotated

from msgspec import Meta, Struct

from api.containers.fan_out import NodeProblem, call_service_on_nodes
from api.dispatch.call import Call
from api.http.responses import Message, Response
from api.resources.listing import ListEndpointSpec
from api.resources.route import Route
from consensus.authorization.access import Access, RequiredPermission
from consensus.encoding.timestamp import format_utc
from consensus.model.namespace import DEFAULT, Name
from consensus.store.state import State
from runtime.container_access import NodeUnreachable
from runtime.images.results import PullUnderWay
from runtime.images.rpc_services import LIST, PROGRESS, PRUNE, PULL, PruneRequest, PullRequest
from runtime.peers.rpc import NodeRpc, Service

ImageName = Annotated[str, Meta(min_length=1, max_length=512)]


class ImageItem(Struct, frozen=True, kw_only=True):
    """An image on a node.

    Attributes:
        names: its tags.
        digests: its registry references, with their digests.
        size: its size in bytes, including layers that are shared with other images.
        containers: the number of containers that use it, including those of other programs.
        pulled: whether Hivemind pulled it. Other images are removed only if `images.prune_foreign` is on.
        last_used: when it was pulled or last used.
        unanswered: the nodes that did not respond, whose images are missing from the list.
    """

    node_id: str
    id: str
    names: list[str]
    digests: list[str]
    size: int
    containers: int
    pulled: bool
    created_at: str
    last_used: str
    unanswered: list[str]


class PullItem(Struct, frozen=True, kw_only=True):
    """The progress of an image pull, in bytes.

    Attributes:
        total: the size known so far, which grows as the registry reports more layers.
        unanswered: the nodes that did not respond.
    """

    node_id: str
    image: str
    status: str
    current: int
    total: int
    unanswered: list[str]


class ImagePullBody(Struct, frozen=True, forbid_unknown_fields=True):
    """An image to pull.

    Attributes:
        node: the node that pulls it. Defaults to all nodes.
        namespace: the namespace whose registry credentials are used.
    """

    image: ImageName
    node: str | None = None
    namespace: Name = DEFAULT


class PulledImageItem(Struct, frozen=True, kw_only=True):
    """An image that a node has pulled. `new` is true if the node did not have it before."""

    node_id: str
    id: str
    digest: str | None
    new: bool


class ImagePulledAnswer(Struct, frozen=True):
    """The result of a pull on each node."""

    pulled: list[PulledImageItem]
    problems: list[NodeProblem]
    message: str


class RegistryLoginBody(Struct, frozen=True, forbid_unknown_fields=True):
    """Credentials for an image registry. `password` may also be a token."""

    host: Annotated[str, Meta(min_length=1, max_length=255)]
    username: Annotated[str, Meta(min_length=1, max_length=255)]
    password: Annotated[str, Meta(min_length=1)]


class ImagePruneBody(Struct, frozen=True, forbid_unknown_fields=True):
    """A request to remove unused images.

    Attributes:
        node: the node that removes them. Defaults to all nodes.
        all: whether to also remove images that Hivemind did not pull.
        dry_run: whether to only report what would be removed.
    """

    node: str | None = None
    all: bool = False
    dry_run: bool = False


class RemovedImageItem(Struct, frozen=True, kw_only=True):
    """An image that was removed from a node. `freed` is the number of bytes that no other image used."""

    node_id: str
    id: str
    names: list[str]
    freed: int


class ImagesPrunedAnswer(Struct, frozen=True):
    """The images that were removed from each node. `freed` is the total in bytes."""

    removed: list[RemovedImageItem]
    freed: int
    problems: list[NodeProblem]
    message: str


async def _collect_items_from_nodes[T](
    state: State, nodes: NodeRpc, node_id: str | None, service: Service[None, list[T]]
) -> tuple[list[tuple[str, T]], list[str]]:
    """Call `service` on one node or all, and return the (node ID, item) pairs and the nodes that did not respond.

    Unresponsive nodes are reported inside the list's items. So if there are no items and a node did not respond, this
    raises NodeUnreachable.
    """
    answers, problems = await call_service_on_nodes(state, nodes, node_id, service, None)
    found = [(node_id, each) for node_id, answer in answers.items() for each in answer]
    if problems and not found:
        raise NodeUnreachable("; ".join(f"{problem.node_id}: {problem.message}" for problem in problems))
    return found, [problem.node_id for problem in problems]


async def list_node_images(state: State, nodes: NodeRpc, node_id: str | None) -> list[ImageItem]:
    """List the images on one node or on all nodes, sorted by name. Raises GatewayError and InvalidRequest."""
    found, unanswered = await _collect_items_from_nodes(state, nodes, node_id, LIST)
    found.sort(key=lambda each: (each[1].names or each[1].digests, each[0]))
    return [
        ImageItem(
            node_id=node_id,
            id=image.id,
            names=image.names,
            digests=image.digests,
            size=image.size_bytes,
            containers=image.containers,
            pulled=image.pulled,
            created_at=format_utc(image.created_at_s),
            last_used=format_utc(image.used_at_s),
            unanswered=unanswered,
        )
        for node_id, image in found
    ]


def _get_node_filter(call: Call) -> str | None:
    return call.query.text("node") or call.query.text("node_id")


async def list_images(call: Call) -> Response:
    """List the images on the nodes."""
    return await call.paginate(
        await list_node_images(call.state, call.deps.nodes, _get_node_filter(call)), lambda item: item
    )


async def list_pulls(call: Call) -> Response:
    """List the image pulls in progress."""
    found, unanswered = await _collect_items_from_nodes(call.state, call.deps.nodes, _get_node_filter(call), PROGRESS)

    def item(source: tuple[str, PullUnderWay]) -> PullItem:
        node_id, pull = source
        return PullItem(
            node_id=node_id,
            image=pull.image,
            status=pull.status,
            current=pull.current_bytes,
            total=pull.total_bytes,
            unanswered=unanswered,
        )

    return await call.paginate(found, item)


async def pull(call: Call) -> Response:
    """Pull an image on one node or on all. The request returns when the pulls have finished."""
    body = await call.decode_body(ImagePullBody)
    # Anyone who may run containers in the namespace may use its registry credentials.
    call.identity.authorise_in_namespace(RequiredPermission(Access.OPERATE, "apps:create"), body.namespace)
    found, problems = await call_service_on_nodes(
        call.state, call.deps.nodes, body.node, PULL, PullRequest(body.image, body.namespace)
    )
    pulled = [
        PulledImageItem(node_id=node_id, id=image.id, digest=image.digest, new=image.new)
        for node_id, image in found.items()
    ]
    message = _format_result_message(f"Image {body.image} pulled on", found, problems)
    call.note(message)
    return Response(ImagePulledAnswer(pulled, problems, message))


async def check_login(call: Call) -> Response:
    """Check the credentials for an image registry, without storing them."""
    body = await call.decode_body(RegistryLoginBody)
    await call.deps.check_login(body.host, body.username, body.password)
    return Response(Message(name=body.host, message="Login succeeded"))


async def prune_images(call: Call) -> Response:
    """Remove unused images from one node or from all."""
    body = await call.decode_body(ImagePruneBody)
    found, problems = await call_service_on_nodes(
        call.state, call.deps.nodes, body.node, PRUNE, PruneRequest(body.all, body.dry_run)
    )
    removed = [
        RemovedImageItem(node_id=node_id, id=image.id, names=image.names, freed=image.freed_bytes)
        for node_id, images in found.items()
        for image in images
    ]
    noun = "image" if len(removed) == 1 else "images"
    done = "would be removed from" if body.dry_run else "removed from"
    message = _format_result_message(f"{len(removed)} {noun} {done}", found, problems)
    if not body.dry_run:
        call.note(message)
    return Response(ImagesPrunedAnswer(removed, sum(item.freed for item in removed), problems, message))


def _format_result_message(done: str, nodes: Iterable[str], problems: list[NodeProblem]) -> str:
    failed = f"; failed on {', '.join(problem.node_id for problem in problems)}" if problems else ""
    return f"{done} {', '.join(nodes) or 'no node'}{failed}"


_ALIASES = {"node": "node_id"}
ROUTES = (
    Route(
        method="GET",
        path="/images",
        access=Access.VIEW,
        permission="images:read",
        handler=list_images,
        listing=ListEndpointSpec("images", ImageItem, _ALIASES),
    ),
    Route(
        method="GET",
        path="/images/pulls",
        access=Access.VIEW,
        permission="images:read",
        handler=list_pulls,
        listing=ListEndpointSpec("pulls", PullItem, _ALIASES),
    ),
    Route(
        method="POST",
        path="/images/pull",
        access=Access.OPERATE,
        permission="images:create",
        handler=pull,
        body=ImagePullBody,
        answer=ImagePulledAnswer,
        replicated=False,
    ),
    Route(
        method="POST",
        path="/images/check-login",
        access=Access.OPERATE,
        permission="images:create",
        handler=check_login,
        body=RegistryLoginBody,
        answer=Message,
        replicated=False,
    ),
    Route(
        method="POST",
        path="/images/prune",
        access=Access.OPERATE,
        permission="images:delete",
        handler=prune_images,
        body=ImagePruneBody,
        answer=ImagesPrunedAnswer,
        replicated=False,
    ),
)
