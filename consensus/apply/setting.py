"""Applies commands that change and reset cluster-wide settings."""

from consensus.apply import certificate
from consensus.apply.draft import Draft
from consensus.commands import ChangeSettings, SetSetting, UnsetSetting
from consensus.log.feature_levels import CERTIFICATE_DIRECTORIES
from consensus.model.domain_settings import API_DOMAIN, DomainSettings
from consensus.model.setting import Setting, SettingDefinition, Value, get_setting_definitions, read_settings_section
from consensus.outcomes import AnyOutcome, Done, conflict, invalid, not_found
from consensus.queries.network.domains import list_app_specs_using_domain


def set_setting(draft: Draft, command: SetSetting) -> AnyOutcome:
    return change_settings(draft, ChangeSettings({command.key: command.value}))


def change_settings(draft: Draft, command: ChangeSettings) -> AnyOutcome:
    parsed: dict[str, Value | None] = {}
    for key, value in sorted(command.values.items()):
        kind = _find_setting_definition(draft, key)
        if kind is None:
            return not_found("setting", key)
        try:
            parsed[key] = None if value is None else kind.parse_value(value)
        except ValueError as error:
            return invalid(str(error))
    if domain := parsed.get(API_DOMAIN):
        for app, _ in list_app_specs_using_domain(draft.state, str(domain)):
            return conflict(f"{API_DOMAIN}: app {app!r} has a route for {domain}; remove it, or choose another domain")
    before = read_settings_section(draft.state.settings, DomainSettings)
    for key, new in parsed.items():
        if new is not None:
            draft.put(Setting(key=key, value=new, set_at_s=draft.time_s))
        elif key in draft.state.settings:
            draft.delete(Setting, key)
    return _check_domains_and_retry_orders(draft, before)


def reset_to_default(draft: Draft, command: UnsetSetting) -> AnyOutcome:
    """Reset a setting to its default. Does nothing if it was not set."""
    if _find_setting_definition(draft, command.key) is None and command.key not in draft.state.settings:
        return not_found("setting", command.key)
    before = read_settings_section(draft.state.settings, DomainSettings)
    if command.key in draft.state.settings:
        draft.delete(Setting, command.key)
    return _check_domains_and_retry_orders(draft, before)


def _check_domains_and_retry_orders(draft: Draft, before: DomainSettings) -> AnyOutcome:
    """Reject conflicting domain settings, and retry failed certificate orders if their settings have changed."""
    domains = read_settings_section(draft.state.settings, DomainSettings)
    if domains.http_port == domains.https_port:
        return invalid(f"domains.http_port and domains.https_port: expected two ports, got {domains.http_port} twice")
    if domains.dns_hook and domains.dns_provider:
        return invalid("domains.dns_hook and domains.dns_provider: expected one of them; unset the other first")
    if draft.state.feature_level >= CERTIFICATE_DIRECTORIES and not domains.has_same_acme_settings(before):
        certificate.cancel_backoffs(draft)
    return Done()


def _find_setting_definition(draft: Draft, key: str) -> SettingDefinition | None:
    """Return a setting's definition, or None if it is unknown, or some node's version does not support it yet."""
    kind = get_setting_definitions().get(key)
    return None if kind is None or kind.level > draft.state.feature_level else kind
