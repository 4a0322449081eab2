"""API routes for secrets and their versions. No route returns a secret's value.

A user who may deploy containers in a namespace can already read its secrets from inside a container. A route for
reading them would only add ways to leak them, through responses in caches, proxies and client logs. The one exception
is the generated password of a database created by `hivemind database add`, which its user has never seen: see
`database_logins`.
"""

from typing import Annotated, Literal

import trio
from msgspec import Meta, Struct, field
from msgspec.structs import replace

from api.admission.data_directory_guard import reject_data_directory_move
from api.admission.database_passwords import check_database_password
from api.admission.secret_references import reject_references_in_content
from api.deploy_engine.check.writable_layer_data import require_site_files_kept
from api.dispatch.call import Call
from api.dispatch.resource_routes import make_detail_route, make_list_route
from api.http.errors import InvalidRequest
from api.http.responses import Message, Response
from api.resources.listing import ListEndpointSpec
from api.resources.resource_type import ResourceType
from api.resources.route import Route
from api.resources.subject import RouteTargetRow
from api.seeded_random import RANDOM
from api.specs import secret_and_config_decoding
from api.specs.secret_comparison import secret_has_value
from api.specs.stored_input_guard import find_author_permissions_to_record
from api.views.secrets_and_configs import (
    SecretDetail,
    SecretItem,
    VersionItem,
    list_version_items,
    make_secret_detail,
    make_secret_item,
)
from consensus.authorization.access import Access
from consensus.commands import CreateSecret, DeleteSecret, UpdateSecret
from consensus.model.namespace import DEFAULT, Name, Reference, strip_namespace
from consensus.model.secret import SealedValue, Secret
from consensus.model.secret_and_config_versions import Encoding
from consensus.queries.apps.secret_and_config_usage import list_users
from runtime.pipelines.deploy_keys import generate_key_pair

Host = Annotated[
    str, Meta(pattern=r"^[a-zA-Z0-9]([a-zA-Z0-9.-]*[a-zA-Z0-9])?(:[0-9]{1,5})?(/[a-z0-9._/-]+)?$", max_length=255)
]
Username = Annotated[str, Meta(min_length=1, max_length=255)]


class SecretBody(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The request to create a secret.

    Attributes:
        value: the secret's value, up to 500 KiB.
        encoding: `base64` for values that are not text.
        type: `registry` for image registry credentials. `value` is then the password or token.
        host: the registry, such as ``ghcr.io``, optionally with a path prefix, such as ``ghcr.io/team``.
        username: the username at the registry.
    """

    name: Reference
    namespace: Name = DEFAULT
    description: str = ""
    value: str
    encoding: Encoding = "text"
    labels: dict[str, str] = field(default_factory=dict)
    type: Literal["text", "registry"] = "text"
    host: Host | None = None
    username: Username | None = None


class SecretChange(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The request to update a secret. Omitted fields are unchanged.

    Attributes:
        value: the value of the next version.
        approve: the number of a stored version to approve, so that deploys with node-level privileges may reuse it
            regardless of who wrote it. Only admins may set it.
        encoding: `base64` for values that are not text.
    """

    value: str | None = None
    encoding: Encoding = "text"
    description: str | None = None
    labels: dict[str, str] | None = None
    host: Host | None = None
    username: Username | None = None
    approve: Annotated[int, Meta(ge=1, le=2**31)] | None = None


class DeployKeyBody(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The request to generate an SSH deploy key, with the name of the secret that will store it."""

    name: Reference
    namespace: Name = DEFAULT


class DeployKeyAnswer(Struct, frozen=True, kw_only=True):
    """A new SSH deploy key. Add `public_key` to the deploy keys of the git repository."""

    name: str
    public_key: str
    message: str


class NewestVersionAnswer(Struct, frozen=True, kw_only=True):
    """The response to updating a secret or a config file. `version` is its newest version."""

    name: str
    version: int
    message: str


SECRET = ResourceType(
    name="Secret",
    plural="secrets",
    permission="secrets:read",
    table="secrets",
    item=lambda context, key: make_secret_item(context.state, context.state.secrets[key]),
    detail=lambda context, key: make_secret_detail(context.state, context.state.secrets[key]),
    listing=ListEndpointSpec("secrets", SecretItem),
    type=SecretDetail,
)


async def create(call: Call) -> Response:
    """Create a secret. Its value is encrypted before it is stored."""
    body = await call.with_resolved_namespace(await call.decode_body(SecretBody))
    await _create_secret(call, body)
    return Response(Message(id=body.name, name=body.name, message="Secret created successfully"), status=201)


async def create_deploy_key(call: Call) -> Response:
    """Create a secret with a new private SSH key, for the `repository_secret` of pipelines and stacks."""
    body = await call.with_resolved_namespace(await call.decode_body(DeployKeyBody))
    private, public = generate_key_pair(RANDOM.randbytes(32))
    await _create_secret(
        call, SecretBody(name=body.name, namespace=body.namespace, value=private.decode(), description="SSH deploy key")
    )
    message = "Add the public key to the deploy keys of the repository"
    return Response(DeployKeyAnswer(name=body.name, public_key=public, message=message), status=201)


async def _create_secret(call: Call, body: SecretBody) -> None:
    value = await secret_and_config_decoding.read("value", body.value, body.encoding)
    if body.type == "registry" and body.host is None:
        raise InvalidRequest("host: required for type registry, but missing")
    for name in ("host", "username"):
        if body.type != "registry" and getattr(body, name) is not None:
            raise InvalidRequest(f"{name}: only secrets of type registry have it")
    by = call.identity.username
    row = Secret(
        name=body.name,
        namespace=body.namespace,
        description=body.description,
        labels=body.labels,
        created_at_s=call.now_s,
        created_by=by,
        updated_at_s=call.now_s,
        updated_by=by,
        type=body.type,
        host=body.host,
        username=body.username,
    )
    if call.writes_record:
        # If a concurrent request creates the secret first, this request updates it instead.
        call.require_named_row_unchanged("secrets", body.namespace, body.name)
    sealed = await _encrypt_value(call, value, body.namespace, body.name, 1)
    await call.propose(CreateSecret(row=row, value=sealed, author_rights=find_author_permissions_to_record(call)))


async def _encrypt_value(call: Call, value: bytes, namespace: str, name: str, version: int) -> SealedValue:
    sealed = call.deps.secret_values.seal(value, namespace, name, version)
    await trio.lowlevel.checkpoint()
    return sealed


async def update(call: Call) -> Response:
    """Update the description of a secret, or its value, which creates a new version.

    Apps and jobs that do not pin a version get the new one. An identical value changes nothing.
    """
    row = call.require_row_named_in_path(call.state.secrets, "secret_name", "secret")
    body = await call.decode_body(SecretChange, answer=SecretDetail)
    value = None if body.value is None else await secret_and_config_decoding.read("value", body.value, body.encoding)
    command = UpdateSecret(
        name=row.name,
        by=call.identity.username,
        description=body.description,
        labels=body.labels,
        host=body.host,
        username=body.username,
        author_rights=find_author_permissions_to_record(call),
        approve=body.approve,
    )
    message = "Secret updated successfully"
    if value is None:
        await call.propose(command)
        # A later operation of an atomic batch may have deleted the secret.
        version = call.state.secrets.get(row.name, row).version
    else:
        # The state machine cannot compare encrypted values, and a value is encrypted for one version number.
        row = call.require_row_named_in_path(call.state.secrets, "secret_name", "secret")
        call.require_row_unchanged("secrets", row.name)
        if secret_has_value(call, row, value):
            version, message = row.version, "The secret already has this value"
        else:
            reject_references_in_content(call.state, "secrets", row.name, "value", value)
            # A deploy changes its variables in an atomic batch, whose later operations render the path again.
            if not call.is_in_atomic_batch_or_dry_run:
                reject_data_directory_move(call.state, row.name, value, call.deps.secret_values.open)
                if list_users(call.state, "secrets", row.name):
                    await require_site_files_kept(call, row.namespace)
            call.warnings += check_database_password(call.state, row, value)
            version = row.version + 1
            sealed = await _encrypt_value(call, value, row.namespace, strip_namespace(row.name), version)
            command = replace(command, version=version, value=sealed)
        await call.propose(command)
    return Response(NewestVersionAnswer(name=strip_namespace(row.name), version=version, message=message))


async def delete(call: Call) -> Response:
    """Delete a secret that no app or job uses."""
    key = call.path["secret_name"]
    await call.propose(DeleteSecret(key))
    return Response(Message(name=strip_namespace(key), message="Secret deleted successfully"))


async def list_secret_versions(call: Call) -> Response:
    """List the versions of a secret, newest first, without their values."""
    row = call.require_row_named_in_path(call.state.secrets, "secret_name", "secret")
    return await call.paginate(list_version_items(call.state, "secrets", row), lambda item: item)


_SECRET = RouteTargetRow("secrets", "secret_name")
_PATH = "/security/secrets"
ROUTES = (
    make_list_route(SECRET, _PATH, "secrets.list_secrets", "List the secrets, without their values."),
    Route(
        method="POST",
        path=_PATH + "/create",
        access=Access.OPERATE,
        permission="secrets:create",
        handler=create,
        body=SecretBody,
        answer=Message,
        status=201,
    ),
    Route(
        method="POST",
        path=_PATH + "/keygen",
        access=Access.OPERATE,
        permission="secrets:create",
        handler=create_deploy_key,
        body=DeployKeyBody,
        answer=DeployKeyAnswer,
        status=201,
    ),
    make_detail_route(
        SECRET,
        _PATH + "/{secret_name}",
        _SECRET,
        "secrets.get_secret",
        "Get a secret and its users, without its value.",
    ),
    Route(
        method="PUT",
        path=_PATH + "/{secret_name}",
        access=Access.OPERATE,
        permission="secrets:update",
        handler=update,
        body=SecretChange,
        answer=NewestVersionAnswer,
        subject=_SECRET,
    ),
    Route(
        method="DELETE",
        path=_PATH + "/{secret_name}",
        access=Access.OPERATE,
        permission="secrets:delete",
        handler=delete,
        answer=Message,
        subject=_SECRET,
    ),
    Route(
        method="GET",
        path=_PATH + "/{secret_name}/versions",
        access=Access.VIEW,
        permission="secrets:read",
        handler=list_secret_versions,
        listing=ListEndpointSpec("versions", VersionItem),
        owner=_SECRET,
    ),
)
RESOURCE_TYPES = (SECRET,)
