"""API routes to build, list and untag the images in the cluster's own registry."""

from collections.abc import AsyncIterator, Iterator
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from typing import Literal

import msgspec
from msgspec import Struct

from api.admission.host_access.admission import authorise_restricted_values
from api.admission.host_access.privileged_containers import RequestAuthor
from api.admission.host_access.privileged_inputs import authorise_image_change
from api.deploy_engine.settings.secret_variable_access import authorize_and_select_secret_values
from api.dispatch.call import Call
from api.dispatch.resource_routes import make_list_route
from api.http.body import reword_validation_error
from api.http.errors import InvalidRequest
from api.http.parameter import Kind, Parameter
from api.http.responses import Message, Response, StreamedResponse, encode
from api.http.streamed_bodies import LongRunningBody
from api.resources.listing import ListEndpointSpec
from api.resources.resource_type import ResourceType
from api.resources.route import Route
from api.stacks.source.stored_variables import list_secret_variables
from consensus.authorization.access import Access, RequiredPermission
from consensus.commands import RemoveImageName
from consensus.encoding.timestamp import format_utc
from consensus.model.cluster_image import ClusterImage, tagged
from consensus.model.container_settings import ContainerSettings
from consensus.model.container_value_parsers import host_address, host_name
from consensus.model.namespace import DEFAULT, Name
from consensus.model.node import NodeStatus
from consensus.model.secret_references import PREFIX, mask_secret_values
from consensus.store.state import State
from runtime.engine.image_build import BuildCredentials, BuildEvent, BuildOptions, BuildRequest, ImageName
lazy from api.stacks.build_secret_substitution import list_substitutable_fields, substitute_build_secrets
lazy from api.stacks.build_secret_values import add_secrets_digest, list_build_database_passwords

BUILD_EVENTS_MEDIA_TYPE = "application/x-ndjson"
_MAX_LINE_BYTES = 2 * 1024**2


class ClusterImageItem(Struct, frozen=True, kw_only=True):
    """An image in the cluster's registry.

    Attributes:
        size: the compressed size in bytes.
        nodes: the nodes that store the image. Other nodes pull it from them.
        status: ``available``; ``unavailable`` while all of `nodes` are offline; ``lost`` if no cluster node has it, as
            after a restore. A lost image must be built or pushed again.
        made_from: a fingerprint of the files that it was built from; "" if it was pushed.
        older: the number of earlier images with this name that app revisions still use.
    """

    namespace: str
    name: str
    digest: str
    size: int
    architectures: list[str]
    nodes: list[str]
    status: Literal["available", "unavailable", "lost"] = "available"
    made_from: str
    older: int
    pushed_at: str


def _make_image_item(state: State, image: ClusterImage) -> ClusterImageItem:
    version = image.current
    assert version is not None
    known = (state.nodes[holder] for holder in version.holders if holder in state.nodes)
    holders = [node for node in known if node.status is not NodeStatus.LEFT]
    return ClusterImageItem(
        namespace=image.namespace,
        name=image.name,
        digest=version.digest,
        size=version.size_bytes,
        architectures=version.architectures,
        nodes=[node.id for node in holders],
        status="available"
        if any(node.tasks_count_as_alive for node in holders)
        else "unavailable"
        if holders
        else "lost",
        made_from=version.made_from,
        older=len(image.versions) - 1,
        pushed_at=format_utc(version.pushed_at_s),
    )


IMAGE = ResourceType(
    name="ClusterImage",
    plural="cluster_images",
    permission="apps:read",
    table="cluster_images",
    has=lambda state, key: key in state.cluster_images and state.cluster_images[key].current is not None,
    order=lambda state: sorted(key for key, image in state.cluster_images.items() if image.current is not None),
    item=lambda context, key: _make_image_item(context.state, context.state.cluster_images[key]),
    listing=ListEndpointSpec("images", ClusterImageItem),
)


class RemoveImageBody(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The name of an image, with its tag."""

    image: ImageName
    namespace: Name = DEFAULT


async def remove(call: Call) -> Response:
    """Untag an image. The image itself is kept while revisions of apps use it."""
    body = await call.decode_body(RemoveImageBody)
    await call.propose(RemoveImageName(namespace=body.namespace, image=body.image))
    return Response(Message(name=tagged(body.image), message="Image removed successfully"))


async def build(call: Call) -> StreamedResponse:
    """Build an image from a tar archive with a Dockerfile, and store it in the cluster.

    Each line of the response is a JSON document: `log`, a line of the build's output, or at the end `digest` or
    `error`.

    With the option `has_credentials`, a line of JSON precedes the archive: `secrets` has a value for each ID, and
    `ssh_keys` a list of private keys, all in base64. For each name in the option `contexts`, another archive follows.
    With the parameter `options_in_body`, the options are a line of JSON before all of these.

    References to the stack's secret variables in secrets, options and image names are replaced with their values. That
    also requires the permission `apps:update`. If the build argument `HIVEMIND_BUILD_SECRETS` is given, it is set to a
    keyed digest of the secrets, so that a changed secret reruns the steps after its declaration.
    """
    builder, pieces = call.deps.builder, _BuildBodyReader(call.upload_chunks)
    fields = {
        "namespace": call.query.text("namespace") or DEFAULT,
        "images": call.query.parse_comma_list("image"),
        "options": _parse_build_options(call.query.text("options") or "{}"),
    }
    try:
        request = msgspec.convert(fields, BuildRequest)
    except msgspec.ValidationError as error:
        raise InvalidRequest(f"parameter {error}") from None
    if not request.images:
        raise InvalidRequest("parameter 'image': expected the name of the image, got none")
    need = RequiredPermission(Access.OPERATE, "apps:create")
    call.identity.authorise_in_namespace(need, request.namespace)
    if call.query.boolean("options_in_body"):
        request = msgspec.structs.replace(request, options=_parse_build_options(await pieces.read_line("options")))
    if request.options.has_credentials:
        request = msgspec.structs.replace(request, credentials=await pieces.read_credentials())
    request, warnings = _substitute_secret_variables(call, request)
    request = add_secrets_digest(request, call.deps.fingerprint_key())
    author = RequestAuthor(call.identity, call.identity.without_pipeline_run.get_allowed_namespaces(need))
    authorise_restricted_values(call.state, author, request.namespace, request.options, prefix="options.")
    for image in request.images:
        authorise_image_change(call.state, author, request.namespace, image)
    request = msgspec.structs.replace(request, confined=not author.reach.everywhere)
    call.note(f"build of {', '.join(request.images)}")
    events = _prepend_warnings(warnings, builder.build(request, pieces))
    return StreamedResponse(LongRunningBody(events, _encode_event_line, call.services.closing), BUILD_EVENTS_MEDIA_TYPE)


def _substitute_secret_variables(call: Call, request: BuildRequest) -> tuple[BuildRequest, list[str]]:
    """Substitute the values of secret variables into the request, and return it with warnings. Raises ApiError."""
    texts, namespace = list_substitutable_fields(request), request.namespace
    # Builds without references must not depend on the stack's settings being readable.
    has_references = PREFIX.encode() in encode(texts)
    variables = (
        [*list_build_database_passwords(call, namespace), *list_secret_variables(call, namespace)]
        if has_references
        else []
    )
    values = authorize_and_select_secret_values(call, namespace, texts, variables)
    request, warnings = substitute_build_secrets(request, values)
    if problem := next(_list_build_option_problems(request.options), None):
        raise InvalidRequest(f"parameter 'options': {mask_secret_values(problem, values)}")
    return request, warnings


@asynccontextmanager
async def _prepend_warnings(
    warnings: list[str], running: AbstractAsyncContextManager[AsyncIterator[BuildEvent]]
) -> AsyncIterator[AsyncIterator[BuildEvent]]:
    async with running as events:
        yield _BuildEventsWithWarnings(warnings, events) if warnings else events


class _BuildEventsWithWarnings(AsyncIterator[BuildEvent]):
    """Wraps a build's event stream, inserting warnings as log lines after the first event, which names the node."""

    def __init__(self, warnings: list[str], events: AsyncIterator[BuildEvent]) -> None:
        self._waiting = [BuildEvent(log=f"warning: {text}") for text in warnings]
        self._events = events
        self._has_begun = False

    async def __anext__(self) -> BuildEvent:
        if self._has_begun and self._waiting:
            return self._waiting.pop(0)
        self._has_begun = True
        return await anext(self._events)


class _BuildBodyReader(AsyncIterator[bytes]):
    """A build request's body, from which the options and credentials lines are read before the archive's chunks.

    These lines are in the body because URLs have a limited length and end up in logs.
    """

    def __init__(self, pieces: AsyncIterator[bytes]) -> None:
        self._pieces = pieces
        self._unread = b""
        self._next_line = "first"

    async def read_line(self, content: str) -> bytes:
        line, end = bytearray(), b""
        while not end:
            piece = await anext(self, None)
            start, end, self._unread = (piece or b"").partition(b"\n")
            line += start
            if piece is None or len(line) > _MAX_LINE_BYTES:
                raise InvalidRequest(f"body: expected the {content} in its {self._next_line} line, with at most 2 MiB")
        self._next_line = "second"
        return bytes(line)

    async def read_credentials(self) -> BuildCredentials:
        line = await self.read_line("credentials")
        try:
            return msgspec.json.decode(line, type=BuildCredentials)
        except (msgspec.MsgspecError, UnicodeDecodeError) as error:
            raise InvalidRequest(f"body: the credentials are invalid: {error}") from None

    async def __anext__(self) -> bytes:
        piece, self._unread = self._unread, b""
        return piece or await anext(self._pieces)


def _parse_build_options(text: str | bytes) -> BuildOptions:
    try:
        return msgspec.json.decode(text, type=BuildOptions)
    except (msgspec.MsgspecError, UnicodeDecodeError) as error:
        raise InvalidRequest(f"parameter 'options': {reword_validation_error(str(error), BuildOptions)}") from None


def _list_build_option_problems(options: BuildOptions) -> Iterator[str]:
    for name, problem in ContainerSettings(ulimits=options.ulimits).problems():
        yield f"{name}: {problem}"
    if "," in options.platform + "".join(options.platforms):
        yield (
            f"platform: expected one platform, got {options.platform[:200]!r};"
            " build for several with `docker buildx`, and push the image to the cluster"
        )
    for i, entry in enumerate(options.extra_hosts):
        # The builder writes both parts into /etc/hosts verbatim.
        name, _, address = entry.partition(":")
        try:
            host_name(name)
            host_address(address.removeprefix("[").removesuffix("]"))
        except ValueError as error:
            yield f"extra_hosts[{i}]: {error}"


def _encode_event_line(event: BuildEvent) -> bytes:
    return encode(event) + b"\n"


ROUTES = (
    make_list_route(IMAGE, "/images/held", "cluster_images.list_images", "List the images that the cluster holds."),
    Route(
        method="POST",
        path="/images/remove",
        access=Access.OPERATE,
        permission="apps:create",
        handler=remove,
        body=RemoveImageBody,
        answer=Message,
    ),
    Route(
        method="POST",
        path="/images/build",
        access=Access.SELF,
        handler=build,
        parameters=(
            Parameter("image", description="the names of the image, separated by commas"),
            Parameter("namespace", description="the namespace that may use the image"),
            Parameter("options", description="how to build it: a JSON object with the fields of BuildOptions"),
            Parameter(
                "options_in_body",
                Kind.BOOLEAN,
                description="whether the options are the first line of the body, because they are too long for a URL",
            ),
        ),
        upload=True,
        media_type=BUILD_EVENTS_MEDIA_TYPE,
        batchable=False,
        replicated=False,
    ),
)
RESOURCE_TYPES = (IMAGE,)
