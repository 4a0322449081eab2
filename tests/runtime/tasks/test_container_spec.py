"""Tests building the engine's container spec from the specs of apps and their sidecars."""

from typing import Any

import pytest

from consensus.model.app_spec import AppSpec, Port
from consensus.model.container_settings import LogRotation, Ulimit
from consensus.model.container_value_parsers import Device
from consensus.model.side_container import SideContainer
from consensus.model.task import Task
from runtime.engine.base import ContainerSpec
from runtime.engine.base import LogRotation as EngineLogRotation
from runtime.engine.errors import InvalidSpec
from runtime.network.overlay.attachment import NetworkAttachment
from runtime.tasks.container_spec import ReplicaSettings, container_spec

OVERLAY = NetworkAttachment("hivemind", ("10.244.0.1",))


def replica(attachment: NetworkAttachment | None = OVERLAY, **fields: Any) -> ReplicaSettings:
    spec = AppSpec(name="shop/web", namespace="shop", image="nginx", **fields)
    task = Task(id="web.2.abc", app=spec.name, slot=2, revision=1, generation=0, created_at_s=0.0)
    return ReplicaSettings(
        task=task, spec=spec, cluster_id="c", node_id="node-1", node_address="10.0.0.1", attachment=attachment
    )


def make_main_container_spec(attachment: NetworkAttachment | None = OVERLAY, **fields: Any) -> ContainerSpec:
    one = replica(attachment, **fields)
    return container_spec(one, one.spec)


@pytest.mark.parametrize(
    ("fields", "command", "args"),
    [
        ({}, None, None),
        ({"command": ["a"], "args": ["b"]}, ("a",), ("b",)),
        ({"args": ["b"]}, None, ("b",)),
        ({"entrypoint": ["/e"]}, ("/e",), None),
        ({"entrypoint": ["/e"], "command": ["a"], "args": ["b"]}, ("/e",), ("a", "b")),
        ({"entrypoint": ["/e"], "args": ["b"]}, ("/e",), ("b",)),
        ({"entrypoint": [], "command": ["a"]}, (), ("a",)),
    ],
)
def test_with_an_entrypoint_the_command_follows_docker_semantics(
    fields: dict[str, Any], command: object, args: object
) -> None:
    found = make_main_container_spec(**fields)
    assert (found.command, found.args) == (command, args)


def test_settings_are_normalised() -> None:
    found = make_main_container_spec(
        group_add=[100, "video"],
        cap_add=["net_admin", "CAP_SYS_TIME"],
        cap_drop=["all"],
        security_opt=["no-new-privileges", "label:disable"],
        devices=["/dev/fuse", "/dev/a:/dev/b:r", "/dev/c:rw"],
        ulimits={"nofile": 10, "core": Ulimit(0, -1)},
        shm_size="64M",
        logging=LogRotation(max_size="1M", max_files=2),
        working_dir="/srv",
    )
    assert found.group_add == ("100", "video")
    assert (found.cap_add, found.cap_drop) == (("NET_ADMIN", "SYS_TIME"), ("ALL",))
    assert found.security_opt == ("no-new-privileges=true", "label=disable")
    assert found.devices == (
        Device("/dev/fuse", "/dev/fuse"),
        Device("/dev/a", "/dev/b", "r"),
        Device("/dev/c", "/dev/c", "rw"),
    )
    assert found.ulimits == {"nofile": Ulimit(10, 10), "core": Ulimit(0, -1)}
    assert found.shm_size_bytes == 64 << 20
    assert found.log_rotation == EngineLogRotation(max_bytes=1 << 20, max_files=2)
    assert found.workdir == "/srv"


@pytest.mark.parametrize(
    ("attachment", "fields", "network", "dns", "search", "options"),
    [
        (OVERLAY, {}, "hivemind", OVERLAY.resolvers, (".",), ("edns0",)),
        (OVERLAY, {"dns_search": ["corp"]}, "hivemind", OVERLAY.resolvers, ("corp",), ("edns0",)),
        (OVERLAY, {"dns_opt": ["ndots:2"]}, "hivemind", OVERLAY.resolvers, (".",), ("edns0", "ndots:2")),
        (OVERLAY, {"dns": ["9.9.9.9"]}, "hivemind", ("9.9.9.9",), (), ()),
        (OVERLAY, {"network_mode": "host"}, "host", OVERLAY.resolvers, (".",), ("edns0",)),
        (OVERLAY, {"network_mode": "none"}, "none", (), (), ()),
        (None, {"dns_search": ["corp"]}, None, (), ("corp",), ()),
    ],
)
def test_only_custom_resolvers_replace_those_of_the_cluster(
    attachment: NetworkAttachment | None,
    fields: dict[str, Any],
    network: str | None,
    dns: tuple[str, ...],
    search: tuple[str, ...],
    options: tuple[str, ...],
) -> None:
    found = make_main_container_spec(attachment, **fields)
    assert (found.network, found.dns, found.dns_search, found.dns_opt) == (network, dns, search, options)


def test_env_fields_are_filled_with_task_metadata() -> None:
    facts = ("id", "name", "app", "namespace", "slot", "node", "node_address")
    found = make_main_container_spec(env_fields={fact.upper(): fact for fact in facts}, env={"SLOT": "mine"})
    assert found.env == {
        "ID": "web.2.abc",
        "NAME": "web-2",
        "APP": "web",
        "NAMESPACE": "shop",
        "SLOT": "mine",
        "NODE": "node-1",
        "NODE_ADDRESS": "10.0.0.1",
    }
    with pytest.raises(InvalidSpec, match=r"env_fields.IP"):
        make_main_container_spec(env_fields={"IP": "address"})
    assert make_main_container_spec(env_fields={"IP": "address"}, network_mode="host").env == {"IP": "10.0.0.1"}


def test_a_stable_name_is_the_host_name() -> None:
    found = make_main_container_spec(stable_names=True, env_fields={"POD_NAME": "name"})
    assert (found.hostname, found.env["POD_NAME"]) == ("web-1", "web-1"), "slot 2 is the second one"


def test_task_metadata_is_interpolated_into_strings() -> None:
    texts = {"env": {"URL": "http://$(SLOT).web", "SHELL": "$(date)"}, "args": ["--id=$(SLOT)", "$SLOT"]}
    spec = make_main_container_spec(env_fields={"SLOT": "slot"}, **texts)
    assert (spec.env["URL"], spec.env["SHELL"], spec.args) == ("http://2.web", "$(date)", ("--id=2", "$SLOT"))


def test_a_container_that_joins_another_network_namespace_has_no_network_settings() -> None:
    side = SideContainer(name="proxy", image="envoy", user="101", env_fields={"SLOT": "slot"})
    one = replica(
        ports=[Port(80)],
        hostname="web",
        extra_hosts={"db": "10.0.0.9"},
        sysctls={"net.core.somaxconn": "1", "kernel.sem": "1 2 3 4"},
        user="33",
    )
    found = container_spec(one, side, joins="abc")
    assert (found.name, found.image, found.user) == ("hivemind-web.2.abc.proxy", "envoy", "101")
    assert (found.network, found.ports, found.hostname, found.extra_hosts, found.dns) == (
        "container:abc",
        (),
        None,
        {},
        (),
    )
    assert found.sysctls == {"kernel.sem": "1 2 3 4"}
    assert found.env == {"SLOT": "2"}
