"""The registry of cluster-wide settings, whose keys have the form ``<section>.<field>``.

Each section is a Struct in SECTIONS. Its fields are scalars with defaults, and `Meta` gives bounds and descriptions.
Validation, API and command line are derived from these types.
"""

import re
from collections.abc import Mapping
from typing import Any

import msgspec
from msgspec import Struct, inspect

from consensus.model.address_validation import url_problems
from consensus.model.build_settings import BaseImages
from consensus.model.database_settings import DatabaseSettings
from consensus.model.domain_settings import API_DOMAIN, DomainSettings
from consensus.model.image_pruning_settings import ImageSettings
from consensus.model.observability_settings import URL_PATTERN, LoggingSettings, MetricsSettings, TracingSettings
from consensus.model.overlay_network import OverlaySettings
from consensus.model.scheduler_settings import SchedulerSettings
from consensus.model.second_factor import AuthSettings
from consensus.model.trusted_ca_settings import TlsSettings
from consensus.model.volume_settings import VolumeSettings

Value = bool | int | float | str
SECTIONS: Mapping[str, type[Struct]] = frozendict(
    {
        "scheduler": SchedulerSettings,
        "overlay": OverlaySettings,
        "images": ImageSettings,
        "builds": BaseImages,
        "metrics": MetricsSettings,
        "tracing": TracingSettings,
        "logging": LoggingSettings,
        "domains": DomainSettings,
        "volumes": VolumeSettings,
        "databases": DatabaseSettings,
        "auth": AuthSettings,
        "tls": TlsSettings,
    }
)
_LEVELS = {
    "overlay.routed_from": 9,
    "images": 3,
    "images.max_build_cache": 6,
    "builds": 7,
    "builds.php_image": 9,
    "builds.hugo_image": 9,
    "metrics": 3,
    "tracing": 3,
    "logging": 3,
    "domains": 3,
    "volumes": 4,
    "volumes.undo_s": 5,
    "volumes.scrub_interval_s": 7,
    "databases": 7,
    "auth": 4,
    "tls": 5,
    "logging.tenant_id": 4,
    API_DOMAIN: 4,
    "domains.base": 7,
    "domains.acme_profile": 4,
    "domains.dns_provider": 4,
    "domains.dns_provider_secret": 4,
    "domains.dns_resolvers": 4,
}
"""The feature levels of sections that were added after level 1, and of settings that are newer than their section."""


class Setting(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A stored override of one setting. Settings without an override have their default value."""

    key: str
    value: Value
    set_at_s: float


class SettingDefinition(Struct, frozen=True):
    """The definition of a setting.

    Attributes:
        expected: a description of the valid values, for messages such as "expected true or false".
        level: the cluster feature level that is required to store the setting.
        is_url: whether values may be URLs.
    """

    key: str
    section: type[Struct]
    default: Value
    expected: str
    description: str
    level: int = 1
    is_url: bool = False

    def parse_value(self, value: Value) -> Value:
        """Return `value` converted to the setting's type.

        Raises:
            ValueError: the value is not valid. The message names the key.
        """
        field = self.key.partition(".")[2]
        try:
            return getattr(msgspec.convert({field: value}, self.section), field)  # type: ignore[no-any-return]
        except msgspec.ValidationError:
            raise ValueError(f"{self.key}: expected {self.expected}, got {_format_redacted(value)}") from None

    def checked(self, value: Value) -> Value:
        """Validate a setting's value from an API request, and return it converted to the setting's type.

        Unlike `parsed`, this also rejects unusable URLs that earlier versions accepted and may have stored.
        """
        parsed = self.parse_value(value)
        if self.is_url and isinstance(parsed, str) and "://" in parsed:
            for key, message in url_problems(self.key, parsed, [parsed.partition("://")[0]]):
                raise ValueError(f"{key}: {message}")
        return parsed


def get_setting_definitions() -> Mapping[str, SettingDefinition]:
    """Return the definitions of all settings by key, in the order of the sections and their fields."""
    return _DEFINITIONS


def read_settings_section[T: Struct](settings: Mapping[str, Setting], section: type[T]) -> T:
    """Return the effective settings of one section."""
    return section(**read_explicit_settings(settings, section))


def read_explicit_settings(settings: Mapping[str, Setting], section: type[object]) -> dict[str, Any]:
    """Return the values that an admin has set in one section, by field name.

    Values that were stored by another version and are invalid in this one are ignored.
    """
    given: dict[str, Any] = {}
    for kind in _DEFINITIONS.values():
        if kind.section is section and (setting := settings.get(kind.key)) is not None:
            try:
                given[kind.key.partition(".")[2]] = kind.parse_value(setting.value)
            except ValueError:
                continue
    return given


def _format_redacted(value: Value) -> str:
    """Format a value for an error message, redacting URL credentials because the message is audit-logged."""
    return repr(re.sub("//[^/]*@", "//…@", value) if isinstance(value, str) else value)


def _describe_valid_values(type_: inspect.Type) -> str:
    match type_:
        case inspect.BoolType():
            return "true or false"
        case inspect.IntType(ge=low, le=high):
            return f"a whole number from {low} to {high}"
        case inspect.FloatType(ge=low, le=high):
            return f"a number from {low:g} to {high:g}"
        case inspect.LiteralType(values=values):
            return f"one of {', '.join(str(value) for value in values)}"
        case inspect.StrType():
            return "a text"
    raise TypeError(f"a setting cannot be {type_!r}")


def _build_section_definitions(name: str, section: type[Struct]) -> list[SettingDefinition]:
    info = inspect.type_info(section)
    assert isinstance(info, inspect.StructType)
    kinds = []
    for field in info.fields:
        inner, notes = field.type, {}
        if isinstance(inner, inspect.Metadata):
            notes, inner = inner.extra_json_schema or {}, inner.type
        kinds.append(
            SettingDefinition(
                f"{name}.{field.name}",
                section,
                field.default,
                notes.get("expected") or _describe_valid_values(inner),
                notes.get("description", ""),
                _LEVELS.get(f"{name}.{field.name}") or _LEVELS.get(name, 1),
                is_url=isinstance(inner, inspect.StrType) and URL_PATTERN in (inner.pattern or ""),
            )
        )
    return kinds


_DEFINITIONS: Mapping[str, SettingDefinition] = frozendict(
    {kind.key: kind for name, section in SECTIONS.items() for kind in _build_section_definitions(name, section)}
)
