"""Extracts the security-sensitive destination settings of pipelines, backup schedules and similar objects.

These settings determine where an object that acts for its owner sends data, who can read the data there, and whose code
the object runs.
"""

from collections.abc import Iterable, Mapping

from msgspec import Struct

from consensus.model import alert_receiver as receivers
from consensus.model.app_spec import AppSpec
from consensus.model.backup import BackupSpec, DirectoryTarget, S3Target
from consensus.model.commit_status import CommitStatus
from consensus.model.image import repository
from consensus.model.image_pin import iter_pinned_images
from consensus.model.observability_settings import LoggingSettings, TracingSettings
from consensus.model.ownership import DelegateKind
from consensus.model.pipeline import PipelineSpec
from consensus.model.setting import SECTIONS, read_settings_section
from consensus.queries.apps.secret_and_config_usage import find_secret_key_by_reference
from consensus.store.state import State

FIELDS: Mapping[type[Struct], Iterable[str]] = {
    BackupSpec: ("passphrase_sealed",),
    DirectoryTarget: ("path",),
    # At some providers, the access key determines whose bucket a name refers to.
    S3Target: ("endpoint", "region", "bucket", "prefix", "access_key_id"),
    PipelineSpec: ("repository_url", "branch", "webhook_url"),
    CommitStatus: ("api_url",),
    receivers.WebhookTarget: ("url", "secret"),
    receivers.SlackTarget: ("secret",),
    receivers.EmailTarget: ("to", "server"),
    receivers.OAuth2Client: ("token_url",),
    receivers.AlertmanagerTarget: ("url",),
    receivers.DiscordTarget: ("secret",),
    receivers.TelegramTarget: ("url", "chat_id", "secret"),
    receivers.NtfyTarget: ("url", "topic"),
    receivers.HeartbeatTarget: ("secret",),
    LoggingSettings: ("endpoint", "index", "tenant_id", "secret"),
    TracingSettings: ("endpoint", "secret"),
}
"""The destination fields of each settings type.

A `secret` listed here holds a URL or selects an account at a hosted service, so a new version of the secret also counts
as a change.
"""


def map_destination_settings(state: State, kind: DelegateKind, key: str) -> dict[str, object]:
    """Return the values of an object's destination settings, by field path. The object must exist."""
    match kind:
        case "backup-schedule":
            return _collect_destination_fields(state, state.backup_schedules[key].spec)
        case "pipeline":
            return _collect_destination_fields(state, state.pipelines[key].spec)
        case "alert-receiver":
            return _collect_destination_fields(state, state.alert_receivers[key])
        case "export":
            return _collect_destination_fields(state, read_settings_section(state.settings, SECTIONS[key]))
        case "image-updates":
            return map_auto_update_repositories(state.apps[key].spec)
        case "job":
            return {}


def map_auto_update_repositories(spec: AppSpec) -> dict[str, object]:
    """Return the image repositories from which an app is updated automatically, as destination settings.

    Each repository is a separate entry, because a rollout may fail, and the rollback may bring back an earlier
    repository.
    """
    if spec.image_updates is None or spec.image_updates.mode != "auto":
        return {}
    return {f"image {repository(image)}": True for image in iter_pinned_images(spec)}


def _collect_destination_fields(state: State, settings: Struct, prefix: str = "") -> dict[str, object]:
    found: dict[str, object] = {}
    for name in settings.__struct_fields__:
        value = getattr(settings, name)
        if isinstance(value, Struct):
            found |= _collect_destination_fields(state, value, f"{prefix}{name}.")
        # An unset URL sends no data anywhere and is skipped, but an unset passphrase matters.
        elif name in FIELDS.get(type(settings), ()) and (value or isinstance(settings, BackupSpec | S3Target)):
            if name == "secret" and (secret := find_secret_key_by_reference(state, value)) is not None:
                value = (secret, state.secrets[secret].version)
            found[prefix + name.removesuffix("_sealed")] = value
    return found
