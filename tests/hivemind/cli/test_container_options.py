"""Tests the ``docker run`` style flags for container settings, and the short syntax of Compose files."""

import shlex
from typing import Any

import click
import msgspec
import pytest
from click.testing import CliRunner

from consensus.model.app_spec import AppSpec
from hivemind.cli.specs.app_spec import apply_container_flags
from hivemind.cli.specs.container_options import CONTAINER_OPTIONS
from hivemind.cli.specs.short_syntax import expand_short_forms


def body_of(flags: str, **before: Any) -> dict[str, Any]:
    """The spec with `flags`, as a valid one."""
    body: dict[str, Any] = {"name": "web", "image": "nginx", **before}

    def command(**options: Any) -> None:
        apply_container_flags(body, options)

    made = click.Command("deploy", callback=command, params=[])
    for option in CONTAINER_OPTIONS:
        made = option(made)
    result = CliRunner().invoke(made, shlex.split(flags), catch_exceptions=True)
    if result.exit_code:
        raise click.UsageError(result.output)
    assert not list(msgspec.convert(body, AppSpec).problems())
    return {name: value for name, value in body.items() if name not in ("name", "image")}


@pytest.mark.parametrize(
    ("flags", "fields"),
    [
        ("--gpus all", {"gpus": "all"}),
        ("--gpus count=2", {"gpus": 2}),
        ("--gpus 0", {"gpus": None, "gpu_vendor": None}),
        ("--device /dev/a --gpus '\"device=0,2\"'", {"devices": ["/dev/a", "nvidia.com/gpu=0", "nvidia.com/gpu=2"]}),
    ],
)
def test_gpu_flags_accept_docker_syntax(flags: str, fields: dict[str, Any]) -> None:
    assert body_of(flags) == fields


def test_flags_become_fields() -> None:
    flags = """
    --entrypoint "sh -c" -w /srv -u 33:33 --group-add 44 --group-add video --read-only --cap-add NET_ADMIN
    --cap-drop all --privileged --security-opt no-new-privileges --device /dev/fuse --device /dev/a:/dev/b:r
    --ulimit nofile=1024 --ulimit core=0:-1 --pids-limit 99 --shm-size 64m --init --log-opt max-size=1m
    --log-opt max-file=2 --hostname box --add-host db:10.0.0.9 --add-host six:[::1] --dns 1.1.1.1 --dns-search corp
    --dns-option ndots:2 --sysctl net.core.somaxconn=99 --pid host --ipc host --env-field NODE=node
    """
    assert body_of(flags.replace("\n", " ")) == {
        "entrypoint": ["sh", "-c"],
        "working_dir": "/srv",
        "user": "33:33",
        "group_add": ["44", "video"],
        "read_only": True,
        "cap_add": ["NET_ADMIN"],
        "cap_drop": ["all"],
        "privileged": True,
        "security_opt": ["no-new-privileges"],
        "devices": ["/dev/fuse", "/dev/a:/dev/b:r"],
        "ulimits": {"nofile": 1024, "core": {"soft": 0, "hard": -1}},
        "pids_limit": 99,
        "shm_size": "64m",
        "init": True,
        "logging": {"max_size": "1m", "max_files": 2},
        "hostname": "box",
        "extra_hosts": {"db": "10.0.0.9", "six": "::1"},
        "dns": ["1.1.1.1"],
        "dns_search": ["corp"],
        "dns_opt": ["ndots:2"],
        "sysctls": {"net.core.somaxconn": "99"},
        "pid": "host",
        "ipc": "host",
        "env_fields": {"NODE": "node"},
    }


def test_flags_of_an_update_keep_the_other_fields() -> None:
    assert body_of("", read_only=True) == {"read_only": True}
    assert body_of("--no-read-only --ulimit core=0", read_only=True, ulimits={"nofile": 9}, user="1") == {
        "read_only": False,
        "ulimits": {"nofile": 9, "core": 0},
        "user": "1",
    }
    assert body_of('--entrypoint "" --network host') == {"entrypoint": [], "network_mode": "host"}


@pytest.mark.parametrize(
    ("flags", "message"),
    [
        ("--ulimit nofile", "--ulimit: expected NAME=SOFT[:HARD], got 'nofile'"),
        ("--add-host db", "--add-host: expected NAME:ADDRESS, got 'db'"),
        ("--sysctl x", "--sysctl: expected NAME=VALUE, got 'x'"),
        ("--log-opt tag=x", "--log-opt: expected max-size=SIZE or max-file=N, got 'tag=x'"),
        ("""--entrypoint "'" """, "--entrypoint: no closing quotation"),
    ],
)
def test_malformed_flags_are_reported(flags: str, message: str) -> None:
    with pytest.raises(click.UsageError) as refused:
        body_of(flags)
    assert message in refused.value.message


def test_compose_short_syntax_is_accepted() -> None:
    content = {
        "entrypoint": "/init --fast",
        "dns": "1.1.1.1",
        "dns_search": "corp",
        "extra_hosts": ["db:10.0.0.9", "gateway=host-gateway", "six:::1"],
        "sysctls": ["net.core.somaxconn=99"],
    }
    assert expand_short_forms(dict(content)) == {
        "entrypoint": ["/init", "--fast"],
        "dns": ["1.1.1.1"],
        "dns_search": ["corp"],
        "extra_hosts": {"db": "10.0.0.9", "gateway": "host-gateway", "six": "::1"},
        "sysctls": {"net.core.somaxconn": "99"},
    }
    assert expand_short_forms({"sysctls": {"net.core.somaxconn": 99}}) == {"sysctls": {"net.core.somaxconn": "99"}}
