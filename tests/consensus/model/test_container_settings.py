"""Tests that validation errors for container settings name the field and the expected value."""

from typing import Any

import pytest

from consensus.model.app_spec import AppSpec, Port
from consensus.model.container_settings import LogRotation, Ulimit
from consensus.model.container_value_parsers import CAPABILITIES, normalize_capability
from consensus.model.health_check import HealthCheck, HttpProbe
from consensus.model.side_container import SideContainer


def map_validation_errors(**fields: Any) -> dict[str, str]:
    return dict(AppSpec(name="web", image="i", **fields).problems())


@pytest.mark.parametrize(
    ("fields", "path", "text"),
    [
        ({"cap_add": ["CHOWN", "NET_ADMN"]}, "cap_add[1]", "a capability such as NET_ADMIN, or ALL, got 'NET_ADMN'"),
        ({"devices": ["fuse"]}, "devices[0]", "a device such as /dev/fuse"),
        ({"devices": ["/dev/a:/dev/b:rwx"]}, "devices[0]", "got '/dev/a:/dev/b:rwx'"),
        ({"ulimits": {"files": 1}}, "ulimits", "got 'files'"),
        ({"ulimits": {"nofile": -2}}, "ulimits.nofile", "-1 for unlimited, got -2"),
        ({"ulimits": {"nofile": 2**63}}, "ulimits.nofile", "or -1 for unlimited"),
        ({"user": "a\0b"}, "user", "expected a user"),
        ({"group_add": ["a\0b"]}, "group_add[0]", "the name or number of a group"),
        ({"working_dir": "/a\0b"}, "working_dir", "without zero bytes"),
        ({"ulimits": {"nofile": Ulimit(-1, 5)}}, "ulimits.nofile.soft", "at most the hard limit 5, got -1"),
        ({"security_opt": ["seccomp=/etc/profile.json"]}, "security_opt[0]", "the profile itself in JSON"),
        ({"security_opt": ["privileged"]}, "security_opt[0]", "got 'privileged'"),
        ({"user": "a:b:c"}, "user", "a user such as 999"),
        ({"group_add": ["a b"]}, "group_add[0]", "the name or number of a group"),
        ({"memswap_limit": "1G"}, "memswap_limit", "at least `resources.memory_limit`"),
        ({"shm_size": "much"}, "shm_size", "a size such as 256M"),
        ({"logging": LogRotation(max_size=0)}, "logging.max_size", "more than 0"),
        ({"env_fields": {"A=B": "id"}}, "env_fields", "variable names without '='"),
        ({"extra_hosts": {"db": "db.corp"}}, "extra_hosts.db", "an IP address or host-gateway"),
        ({"dns": ["one.one.one.one"]}, "dns[0]", "the IP address of a DNS server"),
        ({"dns_search": ["corp example"]}, "dns_search[0]", "a domain"),
        ({"dns_opt": ["ndots 2"]}, "dns_opt[0]", "such as ndots:2"),
        ({"sysctls": {"vm.swappiness": "1"}}, "sysctls", "got 'vm.swappiness'"),
        ({"sysctls": {"net.ipv4.ip_forward": "1"}, "network_mode": "host"}, "sysctls.net.ipv4.ip_forward", "none with"),
        ({"sysctls": {"kernel.sem": "1"}, "ipc": "host"}, "sysctls.kernel.sem", "none with ipc host"),
        ({"network_mode": "none", "ports": [Port(80)]}, "ports", "none with network_mode none"),
        ({"network_mode": "none", "dns": ["1.1.1.1"]}, "dns", "none with network_mode none"),
        ({"network_mode": "host", "ports": [Port(80, host_port=80)]}, "ports[0].host_port", "another port or none"),
        (
            {"network_mode": "none", "health_check": HealthCheck(http=HttpProbe(port=80))},
            "health_check.http",
            "a command with network_mode none",
        ),
        ({"sidecars": [SideContainer(name="s", image="i", cap_drop=["x"])]}, "sidecars[0].cap_drop[0]", "got 'x'"),
    ],
)
def test_an_invalid_value_is_reported(fields: dict[str, Any], path: str, text: str) -> None:
    found = map_validation_errors(**fields)
    assert list(found) == [path]
    assert text in found[path]


def test_dockers_spellings_are_valid() -> None:
    assert not map_validation_errors(
        cap_add=["net_admin", "CAP_SYS_TIME"],
        cap_drop=["ALL", "all"],
        devices=["/dev/fuse", "/dev/fuse:r", "/dev/a:/dev/b", "/dev/a:/dev/b:mrw"],
        security_opt=["no-new-privileges", "no-new-privileges:true", "label:disable", 'seccomp={"defaultAction": "x"}'],
        user="www-data:33",
        group_add=[0, "video"],
        ulimits={"nofile": Ulimit(1, -1), "core": -1},
        extra_hosts={"six": "::1", "node": "host-gateway"},
        dns_search=["."],
        sysctls={"net.ipv4.conf.all.forwarding": "1", "fs.mqueue.msg_max": "9"},
    )
    assert {normalize_capability(f"cap_{name.lower()}") for name in CAPABILITIES} == CAPABILITIES
