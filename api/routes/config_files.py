"""API routes to list, create, get, update and delete config files, and to read their versions."""

from typing import Annotated

from msgspec import Meta, Struct, field

from api.admission.secret_references import reject_references_in_content
from api.deploy_engine.check.writable_layer_data import require_site_files_kept
from api.dispatch.call import Call
from api.dispatch.resource_routes import make_detail_route, make_list_route
from api.http.errors import NotFound
from api.http.parameter import Kind, Parameter
from api.http.responses import Message, Response
from api.resources.listing import ListEndpointSpec
from api.resources.resource_type import ResourceType
from api.resources.route import Route
from api.resources.subject import RouteTargetRow
from api.routes.secrets import NewestVersionAnswer
from api.specs import secret_and_config_decoding
from api.specs.stored_input_guard import find_author_permissions_to_record
from api.views.secrets_and_configs import (
    ConfigFileDetail,
    ConfigFileItem,
    VersionItem,
    list_version_items,
    make_config_file_detail,
    make_config_file_item,
)
from consensus.authorization.access import Access
from consensus.commands import CreateConfigFile, DeleteConfigFile, UpdateConfigFile
from consensus.model.config_file import ConfigFile
from consensus.model.namespace import DEFAULT, Name, Reference, strip_namespace
from consensus.model.secret_and_config_versions import Encoding, encode_as_text, make_version_row_key
from consensus.queries.apps.secret_and_config_usage import list_users
from consensus.store.state import State


class ConfigFileBody(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A request to create a config file.

    Attributes:
        content: the file's contents, up to 500 KiB.
        encoding: `base64` for binary contents.
        allow_empty: whether `content` may be empty. Otherwise, empty contents are rejected as a mistake.
    """

    name: Reference
    namespace: Name = DEFAULT
    description: str = ""
    content: str
    encoding: Encoding = "text"
    labels: dict[str, str] = field(default_factory=dict)
    allow_empty: bool = False


class ConfigFileChange(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A change to a config file. Omitted fields are left unchanged.

    Attributes:
        content: the contents of the next version.
        approve: the number of a stored version that deploys with privileged node access may reuse, regardless of who
            wrote it. Only admins may set this.
        encoding: `base64` for binary contents.
        allow_empty: whether `content` may be empty. Otherwise, empty contents are rejected as a mistake.
    """

    content: str | None = None
    encoding: Encoding = "text"
    description: str | None = None
    labels: dict[str, str] | None = None
    allow_empty: bool = False
    approve: Annotated[int, Meta(ge=1, le=2**31)] | None = None


class ContentAnswer(Struct, frozen=True, kw_only=True):
    """The contents of one version of a config file.

    Attributes:
        encoding: `base64` if the contents are not text.
    """

    name: str
    version: int
    content: str
    encoding: str


CONFIG_FILE = ResourceType(
    name="ConfigFile",
    plural="config_files",
    permission="config-files:read",
    table="config_files",
    item=lambda context, key: make_config_file_item(context.state.config_files[key]),
    detail=lambda context, key: make_config_file_detail(context.state, context.state.config_files[key]),
    listing=ListEndpointSpec("config_files", ConfigFileItem),
    type=ConfigFileDetail,
)


def get_version_content(state: State, row: ConfigFile, version: int | None) -> ContentAnswer:
    """Return the contents of a config file's version, by default the newest. Raises NotFound."""
    version = row.version if version is None else version
    stored = state.config_versions.get(make_version_row_key(row.name, version))
    if stored is None:
        known = ", ".join(map(str, row.versions))
        raise NotFound(f"config file {row.name!r} has no version {version}; there are: {known}")
    content, encoding = encode_as_text(stored.content)
    return ContentAnswer(name=strip_namespace(row.name), version=version, content=content, encoding=encoding)


def _require_config_file(call: Call) -> ConfigFile:
    return call.require_row_named_in_path(call.state.config_files, "config_file_name", "config file")


async def get_config_file_content(call: Call) -> Response:
    """Get the contents of a config file."""
    return Response(get_version_content(call.state, _require_config_file(call), call.query.integer("version", least=1)))


async def create(call: Call) -> Response:
    """Create a config file."""
    body = await call.with_resolved_namespace(await call.decode_body(ConfigFileBody))
    content = await secret_and_config_decoding.read(
        "content", body.content, body.encoding, allow_empty=body.allow_empty
    )
    by = call.identity.username
    row = ConfigFile(
        name=body.name,
        namespace=body.namespace,
        description=body.description,
        labels=body.labels,
        created_at_s=call.now_s,
        created_by=by,
        updated_at_s=call.now_s,
        updated_by=by,
    )
    await call.propose(
        CreateConfigFile(row=row, content=content, author_rights=find_author_permissions_to_record(call))
    )
    return Response(Message(id=body.name, name=body.name, message="Config file created successfully"), status=201)


async def update(call: Call) -> Response:
    """Update a config file's description or contents.

    New contents create a new version, which is rolled out to the apps and jobs that do not pin a version. Identical
    contents change nothing.
    """
    key = call.path["config_file_name"]
    body = await call.decode_body(ConfigFileChange, answer=ConfigFileDetail)
    content = None
    if body.content is not None:
        content = await secret_and_config_decoding.read(
            "content", body.content, body.encoding, allow_empty=body.allow_empty
        )
        reject_references_in_content(call.state, "config_files", key, "content", content)
        if not call.is_in_atomic_batch_or_dry_run and list_users(call.state, "config_files", key):
            await require_site_files_kept(call, _require_config_file(call).namespace)
    # Predict the version in a batch, since the state after an atomic batch also includes its later operations.
    version = _predict_version_after_update(call, key, content) if call.is_in_atomic_batch_or_dry_run else None
    await call.propose(
        UpdateConfigFile(
            name=key,
            by=call.identity.username,
            content=content,
            description=body.description,
            labels=body.labels,
            author_rights=find_author_permissions_to_record(call),
            approve=body.approve,
        )
    )
    version = version or _require_config_file(call).version
    return Response(
        NewestVersionAnswer(name=strip_namespace(key), version=version, message="Config file updated successfully")
    )


def _predict_version_after_update(call: Call, key: str, content: bytes | None) -> int | None:
    """Return the version that a config file will have after an update to `content`, or None if it does not exist."""
    call.require_row_unchanged("config_files", key)
    if (row := call.state.config_files.get(key)) is None:
        return None
    return row.version + (
        content not in (None, call.state.config_versions[make_version_row_key(key, row.version)].content)
    )


async def delete(call: Call) -> Response:
    """Delete a config file that no app or job uses."""
    key = call.path["config_file_name"]
    await call.propose(DeleteConfigFile(key))
    return Response(Message(name=strip_namespace(key), message="Config file deleted successfully"))


async def list_config_versions(call: Call) -> Response:
    """List the versions of a config file, newest first."""
    return await call.paginate(
        list_version_items(call.state, "config_files", _require_config_file(call)), lambda item: item
    )


_FILE = RouteTargetRow("config_files", "config_file_name")
_PATH = "/config-files"
ROUTES = (
    make_list_route(CONFIG_FILE, _PATH, "config_files.list_config_files", "List the config files."),
    Route(
        method="POST",
        path=_PATH,
        access=Access.OPERATE,
        permission="config-files:create",
        handler=create,
        body=ConfigFileBody,
        answer=Message,
        status=201,
    ),
    make_detail_route(
        CONFIG_FILE,
        _PATH + "/{config_file_name}",
        _FILE,
        "config_files.get_config_file",
        "Get a config file and its users, without its contents.",
    ),
    Route(
        method="PUT",
        path=_PATH + "/{config_file_name}",
        access=Access.OPERATE,
        permission="config-files:update",
        handler=update,
        body=ConfigFileChange,
        answer=NewestVersionAnswer,
        subject=_FILE,
    ),
    Route(
        method="DELETE",
        path=_PATH + "/{config_file_name}",
        access=Access.OPERATE,
        permission="config-files:delete",
        handler=delete,
        answer=Message,
        subject=_FILE,
    ),
    Route(
        method="GET",
        path=_PATH + "/{config_file_name}/content",
        access=Access.VIEW,
        permission="config-files:read",
        handler=get_config_file_content,
        parameters=(Parameter("version", Kind.INTEGER, "by default the newest one"),),
        answer=ContentAnswer,
        owner=_FILE,
    ),
    Route(
        method="GET",
        path=_PATH + "/{config_file_name}/versions",
        access=Access.VIEW,
        permission="config-files:read",
        handler=list_config_versions,
        listing=ListEndpointSpec("versions", VersionItem),
        owner=_FILE,
    ),
)
RESOURCE_TYPES = (CONFIG_FILE,)
