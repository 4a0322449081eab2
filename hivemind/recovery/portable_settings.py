"""Carry daemon settings, such as `tls: required`, from a lost cluster to its replacement."""

import json
import tempfile
from collections.abc import Mapping
from pathlib import Path

from msgspec.structs import replace

from consensus import atomic_files
from hivemind.config import ConfigError, DaemonConfig, load, read_file
from hivemind.settings import SETTINGS, RateLimits

PORTABLE = (
    *("tls", "rate_limit", "trusted_proxies", "allowed_targets", "cors_origins", "token_key_lifetime"),
    *("trivy_db_repository", "trivy_java_db_repository", "log_level", "log_format", "preset"),
    *("leader_wait", "restart_grace", "lost_after", "voter_grace", "deploy_watch", "offline_start_after"),
)
"""The settings to carry over. All others are specific to a machine, or apply only to a node's first start."""


def collect_portable_settings(config: DaemonConfig) -> dict[str, str]:
    """Return the portable settings that differ from their defaults."""
    if config.tls_cert is not None:
        # The certificate files are lost with the machine, but the restored API must still reject plain HTTP.
        config = replace(config, tls="required")
    defaults = DaemonConfig(data_dir=config.data_dir, advertise=config.advertise)
    return {
        each.name: _format_setting(value)
        for each in SETTINGS
        if each.name in PORTABLE and (value := getattr(config, each.field)) != getattr(defaults, each.field)
    }


def _format_setting(value: object) -> str:
    if isinstance(value, RateLimits):
        return f"{value.per_address_per_minute}/minute,{value.per_user_per_hour}/hour"
    if isinstance(value, tuple | frozenset):
        return ",".join(map(str, value))
    return "off" if value is None else str(value)


def add_missing(settings: Mapping[str, str], file: Path) -> dict[str, str]:
    """Append to the config `file` the settings that it lacks, and return any that could not be added.

    Raises:
        ConfigError, OSError: the file cannot be read or written.
    """
    present = read_file(file)
    missing = {name: value for name, value in settings.items() if name in PORTABLE and name not in present}
    if "tls_cert" in present:
        missing.pop("tls", None)
    if not missing:
        return {}
    lines = "".join(f"{name}: {json.dumps(value)}\n" for name, value in missing.items())
    text = f"{file.read_text().rstrip()}\n# Restored from the backup:\n{lines}".encode()
    with tempfile.NamedTemporaryFile() as trial:
        Path(trial.name).write_bytes(text)
        try:
            load({}, {}, Path(trial.name))
        except ConfigError:
            # For example, the file is written as JSON.
            return missing
    atomic_files.write(file.resolve(), text)
    return {}
