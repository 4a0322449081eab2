"""Loads the daemon's settings into one frozen object.

Flags take precedence over environment variables, then the config file, then the defaults. `SETTINGS` (settings.py) has
a row for each setting: its name (flag ``--data-dir``, file key ``data_dir``), its environment variable, its parser, and
the values that it accepts. An invalid or unknown setting raises a ConfigError that names the setting, where it was set,
and the valid values.
"""

import os
import secrets
import sys
from collections.abc import Mapping
from pathlib import Path
from typing import Any, Literal

import msgspec
import yaml
from msgspec import Struct

from api.formats.text_files import decode_file
from consensus.encoding import bounded_yaml
from consensus.model.node import normalize_host_name
from consensus.model.overlay_network import Encryption, OverlayMode, range_problem
from hivemind.settings import DEFAULT_PEER_PORT, FIRST_START_SETTINGS, MIN_SECRET_LENGTH, SETTINGS, RateLimits, Setting
from hivemind.system.advertise_address import own_address
from hivemind.system.secret_files import BadSecretFile, read_secret_file
from runtime.ssrf_protection import Network
lazy from hivemind.peer import identity


class ConfigError(Exception):
    """An invalid setting. The message names the setting, where it was set, and the expected value."""


class DaemonConfig(Struct, frozen=True, kw_only=True):
    """All settings of a daemon.

    Attributes:
        restart_grace_s: how long a daemon that announced a restart keeps its containers before they are rescheduled.
            The default, 60 s, is longer than a package upgrade takes.
        lost_after_s: how long a node may fail to respond to the leader, while gossip also suspects it, before it is
            declared lost. The default, 2 s, is longer than a TCP retransmission.
        voter_grace_s: how long a lost voter keeps its vote. The default, 30 s, is enough for a virtual machine to
            reboot.
        deploy_watch_s: how long new replicas must keep running for their deploy to succeed. The default, 10 s, catches
            most crashes from a missing module, a missing variable or too little memory.
        leader_wait_s: how long a request waits for a leader before it fails with 503. An election takes 1 to 3 s.
        token_key_lifetime_s: the age at which the key that signs API tokens is rotated. At least a day, which is the
            lifetime of a token.
        reboot_command: the program and arguments that reboot the machine. By default, only a daemon that runs as the
            systemd service can reboot it.
        offline_start_after_s: how long a daemon waits for a leader before it starts its tasks from its local copy of
            the state.
        safe_mode: whether the daemon starts without its optional components.
        reserved_memory: the bytes of memory reserved for the daemon, the container engine and the system.
        pool_dir: the storage pool's directory. None leaves the pool where it is, which is initially in `data_dir`.
        pool_max_size: the storage pool's size limit in bytes. None lets the pool's file grow until its disk is nearly
            full.
        trivy: the Trivy executable, as a name in PATH or a path. ``off`` disables image scans on this node.
        tls: ``optional`` accepts TLS and plain HTTP. ``required`` accepts plain HTTP only from this machine. ``auto``
            accepts only TLS, and ``off`` only plain HTTP. With `tls_cert`, the port accepts only TLS.
        first_start: the names of the provided settings that matter only when bootstrapping or joining a cluster.
        is_address_automatic: whether `advertise` was auto-detected, because neither it nor `bind` specifies an address.
    """

    name: str | None = None
    data_dir: Path
    bind: str = "0.0.0.0"
    advertise: str
    api_port: int = 4483
    peer_port: int = DEFAULT_PEER_PORT
    registry_port: int = 4484
    join: tuple[tuple[str, int], ...] = ()
    token: str | None = None
    cluster_secret: str | None = None
    runtime: str = "auto"
    docker_host: str | None = None
    reserved_memory: int | Literal["auto", "off"] = "auto"
    reserved_pids: int | Literal["auto", "off"] = "auto"
    pool_dir: Path | None = None
    pool_max_size: int | None = None
    labels: Mapping[str, str] = {}
    credential_helpers: Mapping[str, str] = {}
    trivy: str = "trivy"
    trivy_db_repository: str | None = None
    trivy_java_db_repository: str | None = None
    rate_limit: RateLimits | None = RateLimits()
    trusted_proxies: tuple[Network, ...] = ()
    allowed_targets: tuple[Network, ...] = ()
    cors_origins: frozenset[str] = frozenset()
    leader_wait_s: float = 5.0
    token_key_lifetime_s: float = 30 * 86400.0
    tls: str = "optional"
    tls_cert: Path | None = None
    tls_key: Path | None = None
    tls_client_ca: Path | None = None
    admin_password: str | None = None
    log_level: str = "info"
    log_format: str = "console"
    preset: str = "lan"
    overlay: OverlayMode = OverlayMode.VXLAN
    overlay_encryption: Encryption | None = None
    overlay_range: str | None = None
    service_range: str | None = None
    restart_grace_s: float = 60.0
    lost_after_s: float = 2.0
    voter_grace_s: float = 30.0
    deploy_watch_s: float = 10.0
    offline_start_after_s: float = 60.0
    reboot_command: tuple[str, ...] = ()
    safe_mode: bool = False
    first_start: tuple[str, ...] = ()
    is_address_automatic: bool = False

    @property
    def speaks_tls(self) -> bool:
        return self.tls != "off" or self.tls_cert is not None

    @property
    def accepts_plain_http(self) -> bool:
        """Whether the API accepts plain HTTP, at least from this machine."""
        return self.tls != "auto" and self.tls_cert is None

    @property
    def public_scheme(self) -> str:
        """The URL scheme for other machines to use. It is ``http`` if the API allows that, since that needs no CA."""
        return "http" if self.accepts_plain_http and self.tls != "required" else "https"

    @property
    def own_url(self) -> str:
        """The API's URL for programs on this machine."""
        scheme = "http" if self.accepts_plain_http else "https"
        host = {"0.0.0.0": "127.0.0.1", "::": "[::1]"}.get(self.bind) or (
            f"[{self.bind}]" if ":" in self.bind else self.bind
        )
        return f"{scheme}://{host}:{self.api_port}"

    def validate(self) -> None:
        """Raise ConfigError if settings contradict each other."""
        if self.api_port == self.peer_port:
            raise ConfigError(f"api_port and peer_port are both {self.api_port}: expected two different ports")
        if self.token_key_lifetime_s < 86400:
            raise ConfigError(f"token_key_lifetime is {self.token_key_lifetime_s:g} s: expected at least 86400, a day")
        if (self.tls_cert is None) != (self.tls_key is None):
            raise ConfigError("tls_cert and tls_key go together: set both or neither")
        if self.tls == "auto" and self.tls_cert is not None:
            raise ConfigError("tls is auto, and tls_cert is set: expected one of them")
        if self.tls_client_ca is not None and self.tls != "auto" and self.tls_cert is None:
            raise ConfigError(
                "tls_client_ca is set, and clients may come without TLS: expected tls_cert and tls_key, or tls auto"
            )

    def validate_bootstrap_or_join(self) -> None:
        """Raise ConfigError if the settings for bootstrapping or joining a cluster are inconsistent."""
        if self.token is not None and not self.join:
            raise ConfigError("token is set, but join is not: expected the address of a member to join")
        if self.token is not None and self.cluster_secret is not None:
            raise ConfigError("token and cluster_secret are both set: expected one of them")
        if self.cluster_secret is not None and len(self.cluster_secret) < MIN_SECRET_LENGTH:
            raise ConfigError(
                f"cluster_secret has {len(self.cluster_secret)} characters: expected {MIN_SECRET_LENGTH} or more, as"
                " `openssl rand -hex 32` prints"
            )
        for name in ("admin_password", "overlay_encryption", "overlay_range", "service_range"):
            if self.join and self.cluster_secret is None and getattr(self, name) is not None:
                raise ConfigError(
                    f"{name} is for bootstrapping a cluster: expected it without join, or with cluster_secret, by"
                    " which all machines can have the same settings"
                )
        taken = () if self.overlay_range is None else (self.overlay_range,)
        if self.service_range is not None and (problem := range_problem(self.service_range, taken)) is not None:
            raise ConfigError(f"service_range: {problem}, the overlay_range")


SECRETS = ("token", "cluster_secret", "admin_password")
"""Settings that are never logged, and that can be read from a file, such as ``token_file`` for ``token``."""

_BY_NAME = {setting.name: setting for setting in SETTINGS}
_FILE_ALIASES = {"labels": "label", "credential_helpers": "credential_helper"}
_CLIENT_VARIABLES = {
    f"HIVEMIND_{name}" for name in ("CONFIG", "SERVER", "TOKEN", "USERNAME", "PASSWORD", "CA_FINGERPRINT")
}
_TASK_VARIABLES = ("HIVEMIND_PORT_", "HIVEMIND_VOLUME_", "HIVEMIND_ADDRESS", "HIVEMIND_TEST_")


def load(flags: Mapping[str, Any], env: Mapping[str, str], config_file: Path | None = None) -> DaemonConfig:
    """Load the settings from flags, environment variables, the config file and the defaults.

    Args:
        flags: maps each setting name to its text, or to a sequence of texts for a repeatable setting.

    Raises:
        ConfigError: a setting is invalid or unknown.
    """
    values: dict[str, Any] = {}
    path = config_file or _find_config_file(env)
    if path is not None:
        values.update(read_file(path))
    for setting in SETTINGS:
        if text := env.get(setting.env_name):
            values[setting.name] = _parse_setting(setting, text, f"environment variable {setting.env_name}")
    for name, flag in flags.items():
        if flag is None or flag == ():
            continue
        setting = _BY_NAME[name]
        text = flag if isinstance(flag, str) else ",".join(map(str, flag))
        values[name] = _parse_setting(setting, text, f"flag {setting.flag}")
    return _build_config(values)


def list_unknown_env_variables(env: Mapping[str, str]) -> list[str]:
    """Return the ``HIVEMIND_…`` variables that Hivemind neither reads nor sets in tasks. They are probably typos."""
    known = {setting.env_name for setting in SETTINGS} | _CLIENT_VARIABLES
    return sorted(
        name
        for name in env
        if name.startswith("HIVEMIND_") and name not in known and not name.startswith(_TASK_VARIABLES)
    )


def _find_config_file(env: Mapping[str, str]) -> Path | None:
    if explicit := env.get("HIVEMIND_CONFIG"):
        return Path(explicit)
    places = (Path("hivemind.yaml"), Path.home() / ".hivemind/config.yaml", Path("/etc/hivemind/config.yaml"))
    return next((place for place in places if place.is_file()), None)


class _StringScalarLoader(yaml.SafeLoader):
    """A YAML loader that keeps scalars as strings, so that `version: 1.10` and `ssd: yes` work as labels."""

    yaml_implicit_resolvers = {  # noqa: RUF012 - as in the base class
        first: [(tag, form) for tag, form in forms if tag.rpartition(":")[2] in ("null", "merge")]
        for first, forms in yaml.SafeLoader.yaml_implicit_resolvers.items()
    }


def read_file(path: Path) -> dict[str, Any]:
    """Return the parsed settings of a config file by name. Raises ConfigError."""
    try:
        text = decode_file(path.read_bytes())
        content = bounded_yaml.load(text, _StringScalarLoader)
        bounded_yaml.refuse_no_break_spaces(text)
    except OSError as error:
        raise ConfigError(f"config file {path}: {error.strerror}") from error
    except (yaml.YAMLError, ValueError) as error:
        raise ConfigError(f"config file {path} is not YAML: {error}") from error
    if content is None:
        return {}
    if not isinstance(content, dict):
        raise ConfigError(f"config file {path}: expected a mapping of settings")
    values = {}
    for key, value in content.items():
        name = _FILE_ALIASES.get(str(key), str(key).replace("-", "_"))
        setting = _BY_NAME.get(name)
        if setting is None:
            raise ConfigError(f"config file {path}: unknown setting {key!r}; expected one of {', '.join(_BY_NAME)}")
        values[name] = _parse_yaml_setting(setting, value, f"config file {path}, setting {key}")
    return values


def _parse_yaml_setting(setting: Setting, value: Any, origin: str) -> Any:
    """Parse a setting's value from the config file.

    The entries of a mapping or list are parsed one by one, so their values may contain commas.
    """
    if setting.parse_pair is None or not isinstance(value, dict | list):
        return _parse_setting(setting, _yaml_value_to_text(value), origin)
    if isinstance(value, list):
        # For backward compatibility, split an item that contains several comma-separated pairs.
        items = [part for item in map(str, value) for part in (item.split(",") if _is_key_value_list(item) else [item])]
        entries = [item.partition("=") for item in items if item]
    else:
        entries = [(str(key), "=", item or "") for key, item in value.items()]
    parsed: dict[str, Any] = {}
    for key, equals, text in entries:
        try:
            if not (equals and isinstance(text, str)):
                raise ValueError
            parsed.update([setting.parse_pair(key, text)])
        except ValueError as error:
            raise ConfigError(f"{origin}: expected {setting.expected}, got {f'{key}{equals}{text}'!r}") from error
    return parsed


def _is_key_value_list(item: str) -> bool:
    return all("=" in part for part in item.split(",") if part)


def _yaml_value_to_text(value: Any) -> str:
    if isinstance(value, dict):
        return ",".join(f"{key}={item or ''}" for key, item in value.items())
    if isinstance(value, list):
        return ",".join(str(item) for item in value)
    text = str(value or "")
    return "off" if text.lower() in ("false", "no", "off") else text


def _parse_setting(setting: Setting, text: str, origin: str) -> Any:
    try:
        return setting.parse(text)
    except ValueError as error:
        raise ConfigError(f"{origin}: expected {setting.expected}, got {text!r}") from error


def _build_config(values: dict[str, Any]) -> DaemonConfig:
    """Build and validate the config from `values`, which maps setting names to parsed values."""
    data_dir = values.setdefault("data_dir", default_data_dir())
    # An existing member ignores the bootstrap and join settings, so the files that they name may be gone.
    is_member = has_identity(data_dir)
    first_start = tuple(name for name in FIRST_START_SETTINGS if name in values)
    for secret in SECRETS:
        path = values.pop(f"{secret}_file", None)
        if path is not None and secret not in values:
            try:
                values[secret] = read_secret_file(path)
            except BadSecretFile as error:
                if not is_member:
                    raise ConfigError(f"{secret}_file {error}") from error
    bind, is_automatic = values.get("bind", "0.0.0.0"), False
    if "advertise" not in values:
        values["advertise"] = own_address(bind)
        is_automatic = values["advertise"] != bind
    fields = {_BY_NAME[name].field: value for name, value in values.items()}
    config = DaemonConfig(**fields, first_start=first_start, is_address_automatic=is_automatic)
    config.validate()
    if not is_member:
        config.validate_bootstrap_or_join()
    return config


def has_identity(data_dir: Path) -> bool:
    return os.path.exists(data_dir / identity.FOLDER / identity.FILE)


def default_data_dir() -> Path:
    if sys.platform != "win32" and os.geteuid() == 0:
        return Path("/var/lib/hivemind")
    state_home = os.environ.get("XDG_STATE_HOME") or str(Path.home() / ".local/state")
    return Path(state_home) / "hivemind"


def generate_node_id(hostname: str) -> str:
    """Generate an ID for a node without a configured name: the normalized hostname plus random hex digits."""
    base = normalize_host_name(hostname) or "node"
    return f"{base}-{secrets.token_hex(3)}"


def redact_settings(config: DaemonConfig) -> dict[str, Any]:
    """Return the settings for logging, with secrets redacted."""
    shown = msgspec.structs.asdict(config)
    del shown["first_start"], shown["is_address_automatic"]
    return {key: "…" if key in SECRETS and value else value for key, value in shown.items()}
