"""API routes to list, get, set and unset cluster-wide settings."""

from msgspec import Struct

from api.dispatch.call import Call
from api.dispatch.resource_routes import make_list_route
from api.http.errors import InvalidRequest, NotFound, translate_refusal
from api.http.responses import Message, Response
from api.resources.listing import ListEndpointSpec
from api.resources.resource_type import ResourceType
from api.resources.route import Route
from consensus.authorization.access import Access
from consensus.commands import SetSetting, UnsetSetting
from consensus.encoding.timestamp import format_utc
from consensus.model.setting import SettingDefinition, Value, get_setting_definitions
from consensus.model.trusted_ca_settings import TRUSTED_CA
from consensus.outcomes import refuse_feature_level
from consensus.store.state import State
from runtime.outgoing_tls import validate_private_ca_pem


class SettingItem(Struct, frozen=True):
    """A cluster setting.

    Attributes:
        value: the current value.
        expected: a description of the allowed values.
        set_at: when the setting was set; null if it has its default.
    """

    key: str
    value: Value
    default: Value
    expected: str
    description: str
    set_at: str | None


class SettingBody(Struct, frozen=True, forbid_unknown_fields=True):
    value: Value


def make_setting_item(state: State, kind: SettingDefinition) -> SettingItem:
    stored = state.settings.get(kind.key)
    return SettingItem(
        key=kind.key,
        value=kind.default if stored is None else stored.value,
        default=kind.default,
        expected=kind.expected,
        description=kind.description,
        set_at=None if stored is None else format_utc(stored.set_at_s),
    )


SETTING = ResourceType(
    name="Setting",
    plural="settings",
    permission="cluster:read",
    has=lambda state, key: key in get_setting_definitions(),
    order=lambda state: list(get_setting_definitions()),
    item=lambda context, key: make_setting_item(context.state, get_setting_definitions()[key]),
    listing=ListEndpointSpec("settings", SettingItem),
)


async def get_setting(call: Call) -> Response:
    """Get a cluster setting."""
    return Response(make_setting_item(call.state, _require_setting_definition(call)))


async def set_setting(call: Call) -> Response:
    """Change a cluster setting."""
    kind = _require_setting_definition(call)
    body = await call.decode_body(SettingBody)
    try:
        value = kind.checked(body.value)
        if kind.key == TRUSTED_CA and value:
            validate_private_ca_pem(str(value))
    except ValueError as error:
        # Validate before proposing, since a URL with credentials must not enter the Raft log.
        raise InvalidRequest(str(error)) from None
    _require_setting_feature_level(call, kind.key)
    await call.propose(SetSetting(kind.key, body.value))
    return Response(Message(name=kind.key, message="Setting changed successfully"))


async def unset_setting(call: Call) -> Response:
    """Reset a cluster setting to its default."""
    key = call.path["key"]
    _require_setting_feature_level(call, key)
    await call.propose(UnsetSetting(key))
    return Response(Message(name=key, message="Setting restored to its default"))


def _require_setting_feature_level(call: Call, key: str) -> None:
    """Refuse a setting that needs a higher feature level than the cluster has, with a message that says so.

    The state machine would only say that there is no such setting, because it must respond exactly as older versions
    do.
    """
    kind = get_setting_definitions().get(key)
    if kind is not None and kind.level > call.state.feature_level:
        raise translate_refusal(refuse_feature_level(call.state.feature_level, kind.level))


def _require_setting_definition(call: Call) -> SettingDefinition:
    key = call.path["key"]
    kind = get_setting_definitions().get(key)
    if kind is None:
        raise NotFound(f"there is no setting {key!r}; GET /api/config lists them")
    return kind


ROUTES = (
    make_list_route(SETTING, "/config", "config.list_settings", "List the settings of the cluster."),
    Route(
        method="GET",
        path="/config/{key}",
        access=Access.VIEW,
        permission="cluster:read",
        handler=get_setting,
        answer=SettingItem,
    ),
    Route(
        method="PUT",
        path="/config/{key}",
        access=Access.ADMIN,
        permission="cluster:update",
        handler=set_setting,
        body=SettingBody,
        answer=Message,
    ),
    Route(
        method="DELETE",
        path="/config/{key}",
        access=Access.ADMIN,
        permission="cluster:update",
        handler=unset_setting,
        answer=Message,
    ),
)
RESOURCE_TYPES = (SETTING,)
