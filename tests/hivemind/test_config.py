"""Tests the precedence of configuration sources, and configuration error messages."""

import os
from ipaddress import ip_network
from pathlib import Path

import pytest
import yaml

from consensus.model.overlay_network import Encryption, OverlayMode
from hivemind.config import SECRETS, ConfigError, DaemonConfig, list_unknown_env_variables, load
from hivemind.settings import SETTINGS, RateLimits, Setting


@pytest.fixture(autouse=True)
def _empty_home(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("HOME", str(tmp_path))


def test_flags_override_environment_then_file_then_defaults(tmp_path: Path) -> None:
    (tmp_path / "hivemind.yaml").write_text("api_port: 1001\npeer_port: 1002\nlog_level: error\n")
    config = load({"api_port": "3001"}, {"HIVEMIND_API_PORT": "2001", "HIVEMIND_PEER_PORT": "2002"})
    assert (config.api_port, config.peer_port, config.log_level, config.runtime) == (3001, 2002, "error", "auto")


@pytest.mark.parametrize("place", [".hivemind/config.yaml", "hivemind.yaml"])
def test_config_files_are_found_in_the_usual_places(tmp_path: Path, place: str) -> None:
    (tmp_path / place).parent.mkdir(exist_ok=True)
    labels = "{role: frontend, ssd: yes, version: 1.10, rack: 007, note: }"
    (tmp_path / place).write_text(f"labels: {labels}\nrate_limit: off\ntls: No\njoin: [10.0.0.1, 'h:7000']\n")
    config = load({}, {})
    assert config.labels == {"role": "frontend", "ssd": "yes", "version": "1.10", "rack": "007", "note": ""}
    assert config.tls == "off"
    assert config.rate_limit is None
    assert config.join == (("10.0.0.1", 7946), ("h", 7000))


def test_labels_and_seeds_are_read_from_environment_and_flags() -> None:
    config = load({"join": ("a:1", "b")}, {"HIVEMIND_LABELS": "k=v,k2=v2", "HIVEMIND_JOIN_TOKEN": "hm1.x.y"})
    assert config.labels == {"k": "v", "k2": "v2"}
    assert config.join == (("a", 1), ("b", 7946))
    assert config.token == "hm1.x.y"


@pytest.mark.parametrize(
    ("flags", "env", "words"),
    [
        ({"api_port": "0"}, {}, ["--api-port", "1-65535", "'0'"]),
        ({}, {"HIVEMIND_RUNTIME": "podman"}, ["HIVEMIND_RUNTIME", "docker or process", "'podman'"]),
        ({"name": "Node_1"}, {}, ["--name", "'Node_1'"]),
        ({"label": ("novalue",)}, {}, ["--label", "key=value"]),
        ({"rate_limit": "fast"}, {}, ["--rate-limit", "off"]),
        ({"trusted_proxies": ("lb.local",)}, {}, ["--trusted-proxies", "addresses and networks", "lb.local"]),
        ({"cors_origins": ("*",)}, {}, ["--cors-origins", "https://app.example.com", "'*'"]),
        ({"cors_origins": ("https://a/path",)}, {}, ["--cors-origins"]),
        ({"peer_port": "4483"}, {}, ["api_port", "peer_port", "4483"]),
        ({"token": "hm1.a.b"}, {}, ["token", "join"]),
        ({"join": ("x",), "admin_password": "p"}, {}, ["admin_password", "join"]),
        ({"token_file": "/nowhere", "join": ("x",)}, {}, ["token_file", "/nowhere"]),
        ({"cluster_secret": "a" * 31}, {}, ["cluster_secret", "31", "32", "openssl"]),
        ({"cluster_secret": "a" * 32, "token": "hm1.a.b", "join": ("x",)}, {}, ["cluster_secret", "token", "one of"]),
    ],
)
def test_the_error_names_the_wrong_setting_and_the_valid_values(
    flags: dict[str, str], env: dict[str, str], words: list[str]
) -> None:
    with pytest.raises(ConfigError) as caught:
        load(flags, env)
    assert all(word in str(caught.value) for word in words), str(caught.value)


def test_an_unknown_setting_in_the_file_is_refused(tmp_path: Path) -> None:
    (tmp_path / "hivemind.yaml").write_text("api_prot: 1\n")
    with pytest.raises(ConfigError, match=r"unknown setting 'api_prot'.*api_port"):
        load({}, {})


def test_secrets_are_read_from_files(tmp_path: Path) -> None:
    (tmp_path / "password").write_text("s3cret\n")
    assert load({"admin_password_file": str(tmp_path / "password")}, {}).admin_password == "s3cret"


def test_rate_limit_can_be_set() -> None:
    assert load({"rate_limit": "5/minute,50/hour"}, {}).rate_limit == RateLimits(5, 50)


def test_data_dir_default_depends_on_the_user(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(os, "geteuid", lambda: 1000)
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    assert load({}, {}).data_dir == tmp_path / "state/hivemind"
    monkeypatch.setattr(os, "geteuid", lambda: 0)
    assert load({}, {}).data_dir == Path("/var/lib/hivemind")


def test_a_misspelt_variable_is_reported() -> None:
    env = {
        "HIVEMIND_API_PROT": "1",
        "HIVEMIND_API_PORT": "1",
        "HIVEMIND_TOKEN": "t",
        "HIVEMIND_PORT_80": "5",
        "HOME": "/",
    }
    assert list_unknown_env_variables(env) == ["HIVEMIND_API_PROT"]


_VALUES: dict[str, tuple[str, object]] = {
    "name": ("web-1", "web-1"),
    "data_dir": ("/srv/hivemind", Path("/srv/hivemind")),
    "pool_dir": ("/srv/disk", Path("/srv/disk")),
    "pool_max_size": ("20Gi", 20 << 30),
    "reserved_memory": ("512Mi", 512 << 20),
    "reserved_pids": ("off", "off"),
    "bind": ("127.0.0.9", "127.0.0.9"),
    "advertise": ("10.1.2.3", "10.1.2.3"),
    "api_port": ("5000", 5000),
    "peer_port": ("5001", 5001),
    "registry_port": ("5002", 5002),
    "join": ("a:1,b", (("a", 1), ("b", 7946))),
    "token": ("hm1.a.b", "hm1.a.b"),
    "cluster_secret": ("0123456789abcdef" * 2, "0123456789abcdef" * 2),
    "runtime": ("process", "process"),
    "safe_mode": ("true", True),
    "docker_host": ("tcp://h:2375", "tcp://h:2375"),
    "label": ("k=v,l=w", {"k": "v", "l": "w"}),
    "trivy": ("/opt/trivy/trivy", "/opt/trivy/trivy"),
    "trivy_db_repository": ("mirror.example:5000/trivy-db:2", "mirror.example:5000/trivy-db:2"),
    "trivy_java_db_repository": ("mirror.example:5000/java:1", "mirror.example:5000/java:1"),
    "credential_helper": ("https://index.docker.io/v1/=pass,G.io/a=gcr", {"docker.io": "pass", "g.io/a": "gcr"}),
    "rate_limit": ("5/minute,6/hour", RateLimits(5, 6)),
    "trusted_proxies": ("10.0.0.0/8,::1", (ip_network("10.0.0.0/8"), ip_network("::1"))),
    "allowed_targets": ("127.0.0.0/8,10.0.0.5", (ip_network("127.0.0.0/8"), ip_network("10.0.0.5"))),
    "cors_origins": ("https://A.example:443/,http://b:80,http://c:1", {"https://a.example", "http://b", "http://c:1"}),
    "leader_wait": ("7s", 7.0),
    "token_key_lifetime": ("90000", 90000.0),
    "tls": ("auto", "auto"),
    "tls_cert": ("c.pem", Path("c.pem")),
    "tls_key": ("k.pem", Path("k.pem")),
    "tls_client_ca": ("ca.pem", Path("ca.pem")),
    "admin_password": ("secret", "secret"),
    "log_level": ("debug", "debug"),
    "log_format": ("json", "json"),
    "preset": ("wan", "wan"),
    "overlay": ("host-gw", OverlayMode.HOST_GW),
    "overlay_encryption": ("wireguard", Encryption.WIREGUARD),
    "overlay_range": ("10.246.0.0/16", "10.246.0.0/16"),
    "service_range": ("10.247.0.0/20", "10.247.0.0/20"),
    "restart_grace": ("8", 8.0),
    "deploy_watch": ("30s", 30.0),
    "lost_after": ("9s", 9.0),
    "voter_grace": ("10s", 10.0),
    "reboot_command": ("echo 'not now'", ("echo", "not now")),
    "offline_start_after": ("11", 11.0),
}
_NEEDED = {"tls_cert": "tls_key", "tls_key": "tls_cert", "tls_client_ca": "tls", "token": "join"}
"""Settings that are refused without another one."""


def test_every_field_of_the_config_has_a_setting() -> None:
    missing = (
        {*DaemonConfig.__struct_fields__}
        - {setting.field for setting in SETTINGS}
        - {"first_start", "is_address_automatic"}
    )
    assert not missing, f"hivemind/settings.py: add rows to SETTINGS for {', '.join(sorted(missing))}"


@pytest.mark.parametrize("way", ["flag", "variable", "file"])
@pytest.mark.parametrize("setting", SETTINGS, ids=lambda setting: setting.name)
def test_every_setting_can_be_given_in_every_way(tmp_path: Path, setting: Setting, way: str) -> None:
    values = dict(_VALUES)
    for secret in SECRETS:
        file = tmp_path / secret
        file.write_text(f"{_VALUES[secret][0]}\n")
        values[f"{secret}_file"] = (str(file), _VALUES[secret][1])
    assert setting.name in values, "say here how the new setting is written, and what is read"
    needed = _NEEDED.get(setting.name.removesuffix("_file"))
    given = {name: values[name][0] for name in (setting.name, needed) if name is not None}
    flags, variables = {}, {}
    match way:
        case "flag":
            flags = given
        case "variable":
            variables = {each.env_name: given[each.name] for each in SETTINGS if each.name in given}
        case "file":
            (tmp_path / "hivemind.yaml").write_text(yaml.safe_dump(given))
    config = load(flags, variables)
    secret = setting.name.removesuffix("_file")
    assert getattr(config, secret if secret in SECRETS else setting.field) == values[setting.name][1]


def _make_member_data_dir(folder: Path) -> Path:
    """A data-dir with an identity; the settings do not depend on its content."""
    (folder / "node/identity").mkdir(parents=True)
    (folder / "node/identity/identity.json").write_text("{}")
    return folder / "node"


@pytest.mark.parametrize(
    "given",
    [
        {"join": "a", "token_file": "/nowhere"},
        {"admin_password_file": "/nowhere"},
        {"join": "a", "admin_password": "p"},
        {"join": "a", "overlay_encryption": "wireguard"},
        {"join": "a", "overlay_range": "10.246.0.0/16"},
        {"overlay_range": "10.246.0.0/16", "service_range": "10.246.9.0/24"},
        {"token": "hm1.a.b"},
        {"cluster_secret": "short"},
        {"join": "a", "cluster_secret_file": "/nowhere"},
    ],
    ids=lambda given: "+".join(given),
)
def test_settings_for_the_first_start_do_not_block_later_starts(tmp_path: Path, given: dict[str, str]) -> None:
    with pytest.raises(ConfigError):
        load({"data_dir": str(tmp_path / "new"), **given}, {})
    assert load({"data_dir": str(_make_member_data_dir(tmp_path)), **given}, {}).first_start == tuple(given)


@pytest.mark.parametrize(("content", "words"), [(b"", "empty"), (b" \n", "empty"), (b"\xff\xfd", "text")])
def test_a_file_without_a_secret_is_refused(tmp_path: Path, content: bytes, words: str) -> None:
    (tmp_path / "password").write_bytes(content)
    with pytest.raises(ConfigError, match=rf"admin_password_file .*{words}"):
        load({"admin_password_file": str(tmp_path / "password")}, {})


@pytest.mark.parametrize(
    ("text", "seed"),
    [("::1", ("::1", 7946)), ("fd00::2:7946", ("fd00::2:7946", 7946)), ("[fd00::2]:7000", ("fd00::2", 7000))],
)
def test_a_member_can_be_given_by_its_ipv6_address(text: str, seed: tuple[str, int]) -> None:
    assert load({"join": (text,)}, {}).join == (seed,)


@pytest.mark.parametrize("text", ["http://a:4483", "a:b:7946", "a:0", ":7946"])
def test_an_invalid_address_of_a_member_is_refused(text: str) -> None:
    with pytest.raises(ConfigError, match="HOST or HOST:PORT"):
        load({"join": (text,)}, {})
