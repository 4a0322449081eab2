"""Defines the daemon's settings: the name, parser, valid values and help text of each."""

import ipaddress
import re
import shlex
from collections.abc import Callable
from pathlib import Path
from typing import Any

from msgspec import Struct

from consensus.model.overlay_network import Encryption, OverlayMode, range_problem
from consensus.model.sizes_and_durations import memory_bytes
from runtime.engine.registry_login import normalize_registry_prefix
lazy from runtime.ssrf_protection import Network

NODE_ID = re.compile(r"[a-z0-9][a-z0-9.-]{0,62}")
LABEL_KEY = re.compile(r"[A-Za-z0-9]([A-Za-z0-9./_-]{0,61}[A-Za-z0-9])?")
HELPER_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]*")
DEFAULT_PEER_PORT = 7946
MIN_SECRET_LENGTH = 32
"""The minimum length of the cluster secret. This many random letters and digits cannot be guessed."""


class RateLimits(Struct, frozen=True):
    """The API rate limits per client address and per user. Requests over a limit get status 429."""

    per_address_per_minute: int = 100
    per_user_per_hour: int = 1000


def _parse_nonempty_text(value: str) -> str:
    if not value:
        raise ValueError
    return value


def _parse_command(value: str) -> tuple[str, ...]:
    words = tuple(shlex.split(value))
    if not words or "\0" in value:
        raise ValueError
    return words


def _parse_port(value: str) -> int:
    port = int(value)
    if not 1 <= port <= 65535:
        raise ValueError
    return port


def _parse_seconds(value: str) -> float:
    seconds = float(value.removesuffix("s"))
    if not seconds >= 0:
        raise ValueError
    return seconds


def _parse_boolean(value: str) -> bool:
    if value.lower() not in ("true", "on", "yes", "1", "false", "off", "no", "0"):
        raise ValueError
    return value.lower() in ("true", "on", "yes", "1")


def _make_reservation_parser(parse: Callable[[str], int]) -> Callable[[str], int | str]:
    def parse_reserve(value: str) -> int | str:
        if value in ("auto", "off"):
            return value
        if (amount := parse(value)) <= 0:
            raise ValueError
        return amount

    return parse_reserve


def _parse_memory_size(value: str) -> int:
    """Parse a memory size of at least 1 MiB. A smaller value is probably megabytes with the unit left out."""
    if (size := memory_bytes(value)) < 1 << 20:
        raise ValueError
    return size


def _parse_storage_pool_size(value: str) -> int:
    if (size := memory_bytes(value)) < 256 << 20:
        raise ValueError
    return size


def _parse_ip_address(value: str) -> str:
    return str(ipaddress.ip_address(value))


def _parse_node_id(value: str) -> str:
    if not NODE_ID.fullmatch(value):
        raise ValueError
    return value


def _make_choice_parser(*choices: str) -> Callable[[str], str]:
    def parse(value: str) -> str:
        if value not in choices:
            raise ValueError
        return value

    return parse


def _parse_seed(value: str) -> tuple[str, int]:
    """Parse a seed node's address: HOST, HOST:PORT, [IPV6]:PORT or a bare IPv6 address."""
    host, colon, port = value.rpartition(":")
    if not colon or "]" in port or (":" in host and "]" not in host):
        host, port = value, str(DEFAULT_PEER_PORT)
    host = host.strip("[]")
    if "/" in host or (":" in host and not _is_ipv6(host)):
        raise ValueError
    return _parse_nonempty_text(host), _parse_port(port)


def _is_ipv6(host: str) -> bool:
    try:
        return ipaddress.ip_address(host).version == 6
    except ValueError:
        return False


def _parse_seeds(value: str) -> tuple[tuple[str, int], ...]:
    return tuple(_parse_seed(part.strip()) for part in value.split(",") if part.strip())


def _parse_label(key: str, text: str) -> tuple[str, str]:
    if not LABEL_KEY.fullmatch(key.strip()) or len(text) > 256:
        raise ValueError
    return key.strip(), text


def _parse_credential_helper(place: str, name: str) -> tuple[str, str]:
    if not place.strip() or not HELPER_NAME.fullmatch(name.rstrip()):
        raise ValueError
    return normalize_registry_prefix(place.strip()), name.rstrip()


def _make_key_value_list_parser(parse_pair: Callable[[str, str], tuple[str, str]]) -> Callable[[str], dict[str, str]]:
    def parse(value: str) -> dict[str, str]:
        parts = [part.partition("=") for part in value.split(",") if part]
        if not all(equals for _, equals, _ in parts):
            raise ValueError
        return dict(parse_pair(key, text) for key, _, text in parts)

    return parse


def _parse_rate_limit(value: str) -> RateLimits | None:
    if value == "off":
        return None
    match = re.fullmatch(r"(\d+)/minute,(\d+)/hour", value)
    if match is None or "0" in match.groups():
        raise ValueError
    return RateLimits(int(match[1]), int(match[2]))


_EXPECTED_RANGE = "a private IPv4 range such as 10.246.0.0/16, a /24 or larger"


def _parse_ipv4_range(value: str) -> str:
    if ":" in value or range_problem(value, ()) is not None:
        raise ValueError
    return value


def _parse_networks(value: str) -> tuple[Network, ...]:
    return tuple(ipaddress.ip_network(part.strip(), strict=False) for part in value.split(",") if part.strip())


def _parse_origins(value: str) -> frozenset[str]:
    return frozenset(_parse_origin(part.strip().lower()) for part in value.split(",") if part.strip())


def _parse_origin(value: str) -> str:
    """Normalize an origin to the form that browsers send: no path, and no default port."""
    match = re.fullmatch(r"(https?)://([^/?#@\s]+?)(:\d+)?/?", value)
    if match is None:
        raise ValueError
    scheme, host, port = match.groups()
    return f"{scheme}://{host}{'' if port in (None, _SCHEME_PORTS[scheme]) else port}"


_SCHEME_PORTS = {"http": ":80", "https": ":443"}


def _parse_docker_host(value: str) -> str:
    if not re.match(r"(unix|tcp|http|https)://.", value):
        raise ValueError
    return value


class Setting(Struct, frozen=True):
    """The definition of one daemon setting.

    The values of a `repeatable` setting are joined with commas before they are parsed. The flag of a `switch` takes no
    value. For a setting that is a mapping, `parse_pair` parses one entry.
    """

    name: str
    parse: Callable[[str], Any]
    expected: str
    help: str
    env: str = ""
    repeatable: bool = False
    switch: bool = False
    parse_pair: Callable[[str, str], tuple[str, str]] | None = None

    @property
    def flag(self) -> str:
        return "--" + self.name.replace("_", "-")

    @property
    def env_name(self) -> str:
        return self.env or "HIVEMIND_" + self.name.upper()

    @property
    def field(self) -> str:
        """The name of the corresponding DaemonConfig field. Durations have the suffix `_s` there."""
        return self.name + "_s" if self.parse is _parse_seconds else _FIELDS.get(self.name, self.name)


_FIELDS = {"label": "labels", "credential_helper": "credential_helpers"}


SETTINGS: tuple[Setting, ...] = (
    Setting("name", _parse_node_id, "an id of a-z, 0-9, '.' and '-'", "Node ID (default: generated at first start)."),
    Setting(
        "data_dir",
        Path,
        "a directory",
        "Directory for this node's state (default: /var/lib/hivemind, or ~/.local/state/hivemind without root).",
    ),
    Setting("pool_dir", Path, "a directory", "Directory for the storage pool (default: the data directory)."),
    Setting(
        "pool_max_size",
        _parse_storage_pool_size,
        "a size of at least 256Mi, such as 100G",
        "Maximum size of the storage pool's file (default: until its disk is nearly full).",
    ),
    Setting("bind", _parse_ip_address, "an IP address", "Address to listen on."),
    Setting(
        "advertise",
        _parse_ip_address,
        "an IP address",
        "Address that other nodes connect to (default: from the default route, or a network interface).",
    ),
    Setting("api_port", _parse_port, "a port (1-65535)", "API port (TCP)."),
    Setting("peer_port", _parse_port, "a port (1-65535)", "Port for gossip (UDP) and the peer channel (TCP)."),
    Setting("registry_port", _parse_port, "a port (1-65535)", "Port of the image registry, on loopback only (TCP)."),
    Setting("join", _parse_seeds, "HOST or HOST:PORT", "Address of a member to join or find.", repeatable=True),
    Setting("token", _parse_nonempty_text, "a join token (hm1.…)", "Join token.", env="HIVEMIND_JOIN_TOKEN"),
    Setting("token_file", Path, "a readable file", "File with the join token."),
    Setting(
        "cluster_secret",
        _parse_nonempty_text,
        "a secret of 32 characters or more, as `openssl rand -hex 32` prints",
        "Secret for bootstrapping a cluster from several machines: give each the same secret and the same --join list,"
        " including itself.",
    ),
    Setting("cluster_secret_file", Path, "a readable file", "File with the cluster secret."),
    Setting(
        "runtime",
        _make_choice_parser("auto", "docker", "process"),
        "auto, docker or process",
        "Container engine; auto chooses at the node's first start.",
    ),
    Setting("docker_host", _parse_docker_host, "unix:///… or tcp://…", "Address of the Docker engine."),
    Setting(
        "reserved_memory",
        _make_reservation_parser(_parse_memory_size),
        "auto, off, or a size such as 512M",
        "Memory reserved for the daemon, the engine and the system.",
    ),
    Setting(
        "reserved_pids",
        _make_reservation_parser(int),
        "auto, off, or a number",
        "Processes and threads reserved for the daemon, the engine and the system.",
    ),
    Setting(
        "label",
        _make_key_value_list_parser(_parse_label),
        "key=value",
        "Node label.",
        env="HIVEMIND_LABELS",
        repeatable=True,
        parse_pair=_parse_label,
    ),
    Setting(
        "credential_helper",
        _make_key_value_list_parser(_parse_credential_helper),
        "HOST=NAME, for the program docker-credential-NAME",
        "Credential helper for an image registry, such as 1234.dkr.ecr.eu-west-1.amazonaws.com=ecr-login.",
        parse_pair=_parse_credential_helper,
        repeatable=True,
    ),
    Setting(
        "trivy",
        _parse_nonempty_text,
        "a program, or off",
        "Trivy executable for image scans (default: `trivy` in PATH).",
    ),
    Setting(
        "trivy_db_repository",
        _parse_nonempty_text,
        "a repository, or off",
        "Source of Trivy's vulnerability database; off: copy it to DATA_DIR/trivy/db yourself.",
    ),
    Setting(
        "trivy_java_db_repository",
        _parse_nonempty_text,
        "a repository, or off",
        "Source of Trivy's Java database (default: next to the vulnerability database); off: copy it to"
        " DATA_DIR/trivy/java-db yourself.",
    ),
    Setting("rate_limit", _parse_rate_limit, "off, or N/minute,M/hour", "API rate limits per address and per user."),
    Setting(
        "trusted_proxies",
        _parse_networks,
        "addresses and networks",
        "Trusted reverse proxies, whose Forwarded or X-Forwarded-For header identifies the client.",
        repeatable=True,
    ),
    Setting(
        "allowed_targets",
        _parse_networks,
        "addresses and networks",
        "Local and link-local addresses that user-supplied URLs may reach: charts, webhooks, git, storage.",
        repeatable=True,
    ),
    Setting(
        "cors_origins",
        _parse_origins,
        "origins, as https://app.example.com",
        "Origins that may call the API from a browser (CORS).",
        repeatable=True,
    ),
    Setting("leader_wait", _parse_seconds, "seconds", "How long a request waits for a leader before it fails (503)."),
    Setting("token_key_lifetime", _parse_seconds, "seconds", "Rotation age of the token signing key (30 days)."),
    Setting(
        "tls",
        _make_choice_parser("optional", "required", "auto", "off"),
        "optional, required, off or auto",
        "API TLS with the cluster's CA: alongside plain HTTP (optional), plain HTTP only from this machine (required),"
        " no plain HTTP (auto), or disabled (off).",
    ),
    Setting("tls_cert", Path, "a PEM file", "API certificate chain; reloaded when it changes."),
    Setting("tls_key", Path, "a PEM file", "Private key of the API certificate."),
    Setting("tls_client_ca", Path, "a PEM file", "Require client certificates from this CA (mutual TLS)."),
    Setting(
        "admin_password", _parse_nonempty_text, "a password", "Admin password of a new cluster (default: generated)."
    ),
    Setting("admin_password_file", Path, "a readable file", "File with the admin password."),
    Setting(
        "log_level",
        _make_choice_parser("debug", "info", "warning", "error"),
        "debug, info, warning or error",
        "Minimum log level.",
    ),
    Setting("log_format", _make_choice_parser("console", "json"), "console or json", "Log format."),
    Setting("preset", _make_choice_parser("lan", "wan", "local"), "lan, wan or local", "Failure detection timings."),
    Setting("overlay", OverlayMode, "vxlan, host-gw or off", "How packets reach containers on other nodes."),
    Setting("overlay_encryption", Encryption, "wireguard or off", "Encryption between nodes of a new cluster."),
    Setting(
        "overlay_range",
        _parse_ipv4_range,
        _EXPECTED_RANGE,
        "Container address range of a new cluster (default: a free one).",
    ),
    Setting(
        "service_range",
        _parse_ipv4_range,
        _EXPECTED_RANGE,
        "Service address range of a new cluster (default: a free one).",
    ),
    Setting("restart_grace", _parse_seconds, "seconds", "How long containers stay assigned to a restarting node."),
    Setting(
        "lost_after", _parse_seconds, "seconds", "How long a suspected node must be silent before it counts as lost."
    ),
    Setting("voter_grace", _parse_seconds, "seconds", "How long a lost voter keeps its vote before it is replaced."),
    Setting(
        "deploy_watch", _parse_seconds, "seconds", "How long new replicas must keep running before a deploy succeeds."
    ),
    Setting(
        "reboot_command",
        _parse_command,
        "a program and its arguments",
        "Command that `node reboot` runs (default: `systemctl reboot` if the daemon is the systemd service).",
    ),
    Setting(
        "offline_start_after",
        _parse_seconds,
        "seconds",
        "How long to wait for a leader before starting this node's containers.",
    ),
    Setting(
        "safe_mode",
        _parse_boolean,
        "true or false",
        "Safe mode: run only the Raft log, gossip and the API, and leave containers untouched, so that an object can"
        " be deleted.",
        switch=True,
    ),
)

FIRST_START_SETTINGS = (
    *("join", "token", "token_file", "cluster_secret", "cluster_secret_file"),
    *("admin_password", "admin_password_file"),
    *("overlay_encryption", "overlay_range", "service_range"),
)
"""The settings for bootstrapping or joining a cluster.

They may remain in the configuration of an existing member, which ignores all of them except `join`.
"""
