"""Tests the stack routes, which deploy compose projects."""

import base64
import random
from typing import Any

import pytest
from msgspec.structs import replace

from consensus.commands import ReportFacts

PROJECT: dict[str, Any] = {
    "services": {
        "web": {
            "image": "nginx:1",
            "command": ["-v"],
            "ports": [{"target": 80, "published": "8080", "protocol": "tcp", "mode": "ingress"}],
            "depends_on": {"db": {"condition": "service_healthy", "required": True}},
            "configs": [{"source": "settings", "target": "/etc/web.toml"}],
        },
        "db": {
            "image": "postgres",
            "environment": {"POSTGRES_PASSWORD_FILE": "/run/secrets/password"},
            "volumes": [{"type": "volume", "source": "data", "target": "/data", "volume": {}}],
            "secrets": [{"source": "password"}],
            "deploy": {"replicas": 1},
        },
    },
    "volumes": {"data": {"name": "shop_data"}},
    "secrets": {"password": {"content": "pw"}},
    "configs": {"settings": {"content": "a = 1"}},
}


def with_service(name: str, **keys: Any) -> dict[str, Any]:
    return {**PROJECT, "services": {**PROJECT["services"], name: keys}}


async def put_stack(client: Any, compose: Any, stack: str = "shop", **options: Any) -> tuple[int, Any]:
    status, data = await client.send("PUT", f"/stacks/{stack}", {"compose": compose, **options})
    return status, data


def map_object_changes(answer: Any) -> dict[str, str]:
    return {f"{each['kind']} {each['name']}": each["change"] for each in answer["objects"]}


async def test_a_stack_is_deployed_updated_and_removed(admin: Any, world: Any) -> None:
    index = world.fsm.index
    status, answer = await put_stack(admin, PROJECT)
    assert status == 200, answer
    assert map_object_changes(answer) == {
        "volume data": "create",
        "secret password": "create",
        "config-file settings": "create",
        "app db": "create",
        "app web": "create",
    }
    assert world.fsm.index == index + 1, "the whole stack is one log entry"
    web = (await admin.get("/apps/web?namespace=shop")) | {}
    assert (web["args"], web["depends_on"]) == (["-v"], [{"app": "db", "condition": "healthy"}])

    _, again = await put_stack(admin, PROJECT)
    assert set(map_object_changes(again).values()) == {"none"}

    changed = with_service("web", image="nginx:2")
    del changed["services"]["db"]
    _, plan = await put_stack(admin, changed, dry_run=True)
    _, update = await put_stack(admin, changed)
    assert (map_object_changes(plan)["app db"], map_object_changes(plan)["app web"]) == (
        map_object_changes(update)["app db"],
        map_object_changes(update)["app web"],
    )
    assert (map_object_changes(update)["app db"], map_object_changes(update)["app web"]) == ("delete", "update")
    (deployment_id,) = [each["deployment_id"] for each in update["objects"] if each["name"] == "web"]
    assert deployment_id
    _, again = await put_stack(admin, changed)
    assert [(each["change"], each["deployment_id"]) for each in again["objects"] if each["kind"] == "app"] == [
        ("none", deployment_id)
    ], "the update goes on, and leads to what is wanted"
    status, error = await put_stack(admin, with_service("web", image="nginx:3"))
    assert (status, "goes on; wait for it" in error["message"]) == (409, True), error
    _, back = await put_stack(admin, PROJECT)
    assert (map_object_changes(back)["app web"], map_object_changes(back)["app db"]) == ("update", "create")
    assert (await admin.get(f"/deployments/{deployment_id}"))["status"] == "rolling_back"
    await admin.send("DELETE", "/apps/db?namespace=shop")

    (stack,) = (await admin.get("/stacks"))["stacks"]
    assert (stack["name"], stack["apps"]) == ("shop", 1)
    assert [app["name"] for app in (await admin.get("/stacks/shop"))["services"]] == ["web"]
    assert (await admin.send("DELETE", "/stacks/shop"))[0] == 200
    assert (await admin.get("/stacks"))["stacks"] == []
    assert "shop" in {volume["namespace"] for volume in (await admin.get("/volumes"))["volumes"]}


async def test_two_stacks_have_services_of_the_same_name(admin: Any) -> None:
    project = {"services": {"db": {"image": "postgres"}}}
    for name in ("shop", "blog"):
        status, answer = await put_stack(admin, project, name)
        assert status == 200, answer
    assert [stack["name"] for stack in (await admin.get("/stacks"))["stacks"]] == ["blog", "shop"]


async def test_a_deploy_starts_stopped_services(admin: Any, world: Any) -> None:
    await put_stack(admin, PROJECT)
    await admin.send("POST", "/scale?namespace=shop", {"name": "web", "replicas": 0})
    status, answer = await put_stack(admin, PROJECT)
    assert (status, map_object_changes(answer)["app web"]) == (200, "start")
    assert world.fsm.state.apps["shop/web"].spec.replicas == 1


async def test_the_number_of_replicas_stays_unless_the_file_sets_it(admin: Any, world: Any) -> None:
    await put_stack(admin, PROJECT)
    for name in ("web", "db"):
        await admin.send("POST", "/scale?namespace=shop", {"name": name, "replicas": 2})
    _, answer = await put_stack(admin, PROJECT)
    assert (map_object_changes(answer)["app web"], map_object_changes(answer)["app db"]) == ("none", "update")


@pytest.mark.parametrize(
    ("service", "message"),
    [
        ({"build": {"context": "."}}, "services.new.build: expected `image` beside it"),
        ({"labels": {}}, "services.new.image: required, but missing"),
        ({"image": "x", "gpus": "many"}, "services.new.gpus: expected all or a number of GPUs"),
        (
            {"image": "x", "deploy": {"resources": {"reservations": {"devices": [{"capabilities": ["tpu"]}]}}}},
            "services.new.deploy.resources.reservations.devices[0]: expected the capabilities of a GPU",
        ),
        ({"image": "x", "post_start": [{"command": ["a"], "user": "root"}]}, "services.new.post_start: expected"),
        ({"image": "x", "imagee": 1}, "services.new.imagee: unknown key"),
        ({"image": "x", "ports": [{"target": "a"}]}, "services.new.ports[0].target: expected `int`"),
        ({"image": "x", "network_mode": "bridged"}, "services.new.network_mode: expected host or none"),
        ({"image": "x", "network_mode": "container:old"}, "services.new.network_mode: the file has no container 'old'"),
        (
            {
                "image": "x",
                "network_mode": "service:db",
                "depends_on": {"db": {"condition": "service_completed_successfully"}},
            },
            "services.new.depends_on.db: expected another condition",
        ),
        ({"image": "x", "cap_add": ["FLY"]}, "services.new.cap_add[0]: expected a capability"),
        ({"image": "x", "expose": ["1-9999999999"]}, "services.new.expose[0]: expected a port, got '9999999999'"),
        ({"image": "x", "mem_limit": "much"}, "services.new.mem_limit: expected a size"),
        ({"image": "x", "secrets": [{"source": "password", "uid": "root"}]}, "services.new.secrets[0].uid: expected"),
        (
            {"image": "x", "depends_on": {"web": {"condition": "ready"}}},
            "services.new.depends_on.web: expected",
        ),
        ({"image": "x", "ports": [{"target": 80, "published": "8080"}]}, "app new: host_port 8080"),
    ],
)
async def test_an_invalid_stack_is_refused_and_changes_nothing(service: Any, message: str, admin: Any) -> None:
    status, error = await put_stack(admin, with_service("new", **service))
    assert status in (400, 409)
    assert message in error["message"]
    assert (await admin.get("/apps"))["apps"] == []


async def test_settings_that_the_engine_ignores_are_reported(admin: Any, world: Any) -> None:
    facts = replace(world.fsm.state.nodes["node-1"].facts, engine="process")
    await world.propose(ReportFacts(node_id="node-1", boot_id="b1", facts=facts))
    _, answer = await put_stack(admin, with_service("web", image="nginx:1", cpuset="0"))
    assert answer["warnings"] == ["cpuset has no effect on nodes with the process engine"]


@pytest.mark.parametrize(
    ("engine", "service", "fails"),
    [
        ("process", {"image": "nginx:1"}, True),
        ("process", {"image": "nginx:1", "command": ["sleep", "9"]}, False),
        ("process", {"image": "hivemind/whoami"}, False),
        ("docker", {"image": "nginx:1"}, False),
    ],
)
async def test_an_image_that_no_node_can_run_is_explained_at_once(
    admin: Any, world: Any, engine: str, service: dict[str, Any], fails: bool
) -> None:
    facts = replace(world.fsm.state.nodes["node-1"].facts, engine=engine)
    await world.propose(ReportFacts(node_id="node-1", boot_id="b1", facts=facts))
    reason = "the process engine cannot run the image nginx:1"
    await admin.send("PUT", "/stacks/demo", {"compose": {"services": {"web": service}}})
    (web,) = (await admin.get("/stacks/demo/deploys/1"))["services"]
    assert (web["state"] == "failed", reason in web["message"]) == (fails, fails)
    _, response = await admin.send("POST", "/deploy", {"name": "alone", **service})
    assert any(reason in text for text in response.get("warnings", ())) == fails


async def test_ignored_compose_keys_are_reported(admin: Any) -> None:
    networks = {"front": {"ipv4_address": "172.20.0.2"}}
    project = with_service("new", image="x", cpu_count=2, networks=networks, container_name="-")
    _, answer = await put_stack(
        admin, {**project, "networks": {"front": {"external": True}, "back": {"internal": True}}}
    )
    assert [warning.partition(": ")[0] for warning in answer["warnings"] if "digest" not in warning] == [
        "services.new.cpu_count",
        "services.new.networks.front",
        "services.new.container_name",
        "networks",
    ]


async def test_networks_belong_to_the_stack_unless_they_have_names_of_their_own(admin: Any) -> None:
    networks = {
        "front": {"name": "proj_front"},
        "back": {"internal": True},
        "proxy": {"external": True, "name": "lb_net"},
    }
    given = {
        "web": ["front", "proxy", "back"],
        "db": {"back": None},
        "alone": None,
        "vpn": ["back"],
    }
    services: dict[str, Any] = {name: {"image": "x", "networks": keys} for name, keys in given.items() if keys}
    services |= {"alone": {"image": "x"}, "near": {"image": "x", "network_mode": "service:vpn"}}
    services |= {"host": {"image": "x", "network_mode": "host"}}
    status, answer = await put_stack(admin, {"name": "proj", "networks": networks, "services": services})
    assert status == 200, answer
    found = {name: await admin.get(f"/apps/{name}?namespace=shop") for name in ("web", "db", "alone", "near", "host")}
    assert {name: (app.get("networks"), app.get("internal", False)) for name, app in found.items()} == {
        "web": (["shop_front", "lb_net", "shop_back"], False),
        "db": (["shop_back"], True),
        "alone": (["shop_default"], False),
        "near": (["shop_back"], True),
        "host": (None, False),
    }


async def test_services_have_the_same_network_aliases_as_in_docker(admin: Any) -> None:
    db = {
        "image": "x",
        "container_name": "Shop_DB",
        "hostname": "db",
        "networks": {"back": {"aliases": ["data", "web"]}},
    }
    project = {"services": {"db": db, "web": {"image": "x", "links": ["db:mysql", "db"]}}}
    for change in ("create", "none"):
        _, answer = await put_stack(admin, project)
        assert map_object_changes(answer) == {"app db": change, "app web": change}
    assert (await admin.get("/apps/db?namespace=shop"))["aliases"] == ["shop_db", "data", "mysql"]


@pytest.mark.slow
async def test_long_dependency_chains_and_large_port_ranges_are_accepted(admin: Any) -> None:
    """As those of media servers. Checks of each port against all others took 20 s."""
    chain = {f"s{i}": {"image": "x", "depends_on": {f"s{i + 1}": {}}} for i in range(1100)}
    ports = [{"target": port, "published": str(port), "protocol": "udp"} for port in range(10000, 20000)]
    project = {"services": {**chain, "s1100": {"image": "x", "ports": ports}}}
    status, answer = await put_stack(admin, project, dry_run=True)
    assert status == 200, answer
    assert [each["name"] for each in answer["objects"]][:2] == ["s1100", "s1099"]


async def test_services_that_share_a_network_namespace_become_one_app(admin: Any) -> None:
    healthy = {"condition": "service_healthy"}
    project = {
        "services": {
            "torrent": {"image": "t", "network_mode": "service:vpn", "depends_on": {"vpn": healthy}, "restart": "no"},
            "index": {"image": "i", "network_mode": "container:gluetun"},
            "vpn": {
                "image": "v",
                "container_name": "gluetun",
                "cap_add": ["NET_ADMIN"],
                "ports": [{"target": 80, "published": "8080"}],
                "healthcheck": {"test": ["CMD", "ping"]},
                "depends_on": {"dns": {}},
                "restart": "always",
            },
            "web": {"image": "w", "depends_on": {"vpn": healthy}},
            "dns": {"image": "d"},
        }
    }
    for change in ("create", "none"):
        status, answer = await put_stack(admin, project)
        assert status == 200, answer
        assert map_object_changes(answer) == {f"app {name}": change for name in ("dns", "index", "web")}
    app = await admin.get("/apps/index?namespace=shop")
    assert (app["image"], app.get("cap_add", []), app["restart"]["policy"]) == ("i", [], "always")
    assert [(side["name"], side["image"], side.get("cap_add", [])) for side in app["sidecars"]] == [
        ("vpn", "v", ["NET_ADMIN"]),
        ("torrent", "t", []),
    ]
    assert app["sidecars"][0]["startup_check"]["command"] == ["ping"]
    assert (app["aliases"], app["ports"][0]["host_port"]) == (["vpn", "torrent", "gluetun"], 8080)
    assert app["depends_on"] == [{"app": "dns", "condition": "started"}]
    assert (await admin.get("/apps/web?namespace=shop"))["depends_on"] == [{"app": "index", "condition": "healthy"}]


async def test_external_objects_have_names_of_their_own(admin: Any) -> None:
    mount = {"type": "volume", "source": "data", "target": "/data", "bind": {"selinux": "z"}}
    project = {
        "services": {"db": {"image": "x", "volumes": [mount, {"target": "/tmp"}], "secrets": [{"source": "pw"}]}},
        "volumes": {"data": {"external": True, "name": "old-data"}},
        "secrets": {"pw": {"external": True, "name": "db-password"}},
    }
    status, error = await put_stack(admin, project)
    assert (status, error["message"].partition(";")[0]) == (
        409,
        "volumes.old-data: external, but there is none in namespace 'shop'",
    )
    await admin.send("POST", "/volumes/create", {"name": "old-data", "namespace": "shop"})
    await admin.send("POST", "/security/secrets/create", {"name": "db-password", "namespace": "shop", "value": "x"})
    assert (await put_stack(admin, project))[0] == 200
    app = await admin.get("/apps/db?namespace=shop")
    assert (app["volumes"][0]["name"], app["secrets"][0]["name"]) == ("old-data", "db-password")
    assert (await admin.send("DELETE", "/stacks/shop?volumes=true"))[0] == 200
    assert [volume["name"] for volume in (await admin.get("/volumes?namespace=shop"))["volumes"]] == ["old-data"]


async def test_stack_volumes_are_deleted_with_the_stack_on_request(admin: Any) -> None:
    await put_stack(admin, PROJECT)
    assert (await admin.send("DELETE", "/stacks/shop?volumes=true"))[0] == 200
    assert (await admin.get("/volumes?namespace=shop"))["volumes"] == []


async def test_devices_may_be_written_in_any_order(admin: Any) -> None:
    await put_stack(admin, with_service("new", image="x", devices=[{"target": "/dev/b", "source": "/dev/a"}]))
    assert (await admin.get("/apps/new?namespace=shop"))["devices"] == ["/dev/a:/dev/b:rwm"]


async def test_an_app_of_another_origin_is_never_taken_over(admin: Any) -> None:
    await admin.send("POST", "/deploy", {"name": "web", "namespace": "shop", "image": "x"})
    status, error = await put_stack(admin, PROJECT)
    problem, advice = error["message"].split("; ")
    assert (status, problem) == (409, "app 'web' of namespace 'shop' does not belong to the stack 'shop'")
    assert advice == "use another name or namespace, or delete that app first"


async def test_a_stack_deploy_needs_the_permissions_of_its_individual_operations(
    admin: Any, world: Any, make_client: Any
) -> None:
    vera, olga = [make_client(world, await world.login(name)) for name in ("vera", "olga")]
    project = {"services": {"web": {"image": "x"}}}
    for dry_run in (False, True):
        assert (await put_stack(vera, project, dry_run=dry_run))[0] == 403
    status, error = await put_stack(olga, {"services": {"web": {"image": "x", "privileged": True}}})
    assert (status, error["message"].partition(" containers")[0]) == (403, "app web: privileged:")
    assert (await put_stack(olga, project))[0] == 200
    assert [stack["name"] for stack in (await vera.get("/stacks"))["stacks"]] == ["shop"]


async def test_the_files_of_the_last_deploy_are_kept(admin: Any, world: Any, make_client: Any) -> None:
    """Encrypted, in the same change as the deploy, and only for those who see the apps' variables."""
    vera, olga = [make_client(world, await world.login(name)) for name in ("vera", "olga")]
    project, files = {"services": {"web": {"image": "x"}}}, {"file": "services: …", "variables": "KEY=hush"}
    assert (await put_stack(olga, project, source=files, dry_run=True))[0] == 200
    assert (await put_stack(olga, project, source=files))[0] == 200
    kept = await olga.get("/stacks/shop/file")
    assert kept == {**files, "environment": {}, "overrides": [], "files": {}}
    assert (await vera.send("GET", "/stacks/shop/file"))[0] == 403

    index = world.fsm.index
    assert (await put_stack(olga, project, source=kept))[0] == 200
    assert world.fsm.index == index, "nothing has changed"
    large = {"content": base64.b64encode(random.Random(1).randbytes(600 * 1024)).decode(), "encoding": "base64"}
    _, answer = await put_stack(olga, project, source={**kept, "files": {"x": large}})
    assert "compressed, they exceed 500 KiB" in answer["warnings"][-1]
    status, error = await olga.send("GET", "/stacks/shop/file")
    assert (status, error["message"]) == (404, "the last deploy of stack 'shop' came without its compose file")

    await put_stack(olga, project, source=files)
    assert (await olga.send("DELETE", "/stacks/shop"))[0] == 200
    assert (await olga.get("/security/secrets"))["secrets"] == []


def _with_volume(options: dict[str, str] | None) -> dict[str, Any]:
    return {**PROJECT, "volumes": {"data": {"driver_opts": options} if options else {}}}


def _nfs_options(path: str, server: str = "10.0.0.1", mode: str = "rw") -> dict[str, str]:
    return {"type": "nfs", "o": f"addr={server},{mode}", "device": f":{path}"}


def _bind_options(path: str) -> dict[str, str]:
    return {"type": "none", "o": "bind", "device": path}


async def test_an_existing_volume_keeps_its_settings_with_a_warning(admin: Any) -> None:
    kept = ["volume data: keeps its mount_options rw: it already exists"]
    for mode, expected in (("rw", []), ("rw", []), ("soft", kept)):
        status, answer = await put_stack(admin, _with_volume(_nfs_options("/a", mode=mode)))
        assert status == 200, answer
        assert [each for each in answer["warnings"] if each.startswith("volume")] == expected


@pytest.mark.parametrize(
    ("old", "new"),
    [
        (_nfs_options("/a"), _nfs_options("/b")),
        (_nfs_options("/a"), _nfs_options("/a", server="10.0.0.2")),
        (_bind_options("/a"), _bind_options("/b")),
        (_bind_options("/a"), _nfs_options("/a")),
        (None, _bind_options("/a")),
    ],
)
async def test_a_new_location_of_a_volume_is_refused_until_it_is_renamed(
    admin: Any, world: Any, old: dict[str, str] | None, new: dict[str, str]
) -> None:
    assert (await put_stack(admin, _with_volume(old)))[0] == 200
    before = world.fsm.state
    status, error = await put_stack(admin, _with_volume(new))
    assert status == 400
    assert "volumes.data.driver_opts: the volume exists as" in error["message"]
    assert (world.fsm.state.volumes, world.fsm.state.apps) == (before.volumes, before.apps)
    web = {"image": "nginx", "volumes": [{"type": "volume", "source": "moved", "target": "/data"}]}
    assert (await put_stack(admin, {"services": {"web": web}, "volumes": {"moved": {"driver_opts": new}}}))[0] == 200
    assert new["device"].lstrip(":") == world.fsm.state.volumes["shop/moved"].path


async def test_options_of_a_tmpfs_are_kept_or_reported(admin: Any) -> None:
    tmpfs = ["/run:exec,mode=755,uid=1000,gid=2000,size=1m", "/tmp:rw,noexec,mode=1777,nr_inodes=9"]
    small = {"type": "tmpfs", "target": "/small", "tmpfs": {"mode": 0o700}}
    status, answer = await put_stack(admin, {"services": {"web": {"image": "x", "tmpfs": tmpfs, "volumes": [small]}}})
    assert status == 200, answer
    assert "services.web.tmpfs[1]: the option 'nr_inodes=9' is ignored" in answer["warnings"]
    assert (await admin.get("/apps/web?namespace=shop"))["scratch"] == [
        {
            "mount_path": "/run",
            "memory": True,
            "size": "1m",
            "executable": True,
            "mode": "755",
            "uid": 1000,
            "gid": 2000,
        },
        {"mount_path": "/tmp", "memory": True},
        {"mount_path": "/small", "memory": True, "mode": "700"},
    ]


@pytest.mark.parametrize("label", ["z", "Z"])
async def test_an_selinux_label_of_a_path_is_reported_as_ignored(admin: Any, label: str) -> None:
    mount = {"type": "bind", "source": "/srv/data", "target": "/data", "bind": {"selinux": label}}
    status, answer = await put_stack(admin, {"services": {"db": {"image": "x", "volumes": [mount]}}})
    assert status == 200
    assert [each for each in answer["warnings"] if each.startswith("services.db.volumes[0].bind.selinux: ignored")]
