"""Tests that every spec field can be a stack setting, survives deploys and restores, and reverts when unset."""

import json

import msgspec
import pytest
from msgspec.structs import replace

from consensus.apply.manual_changes import unpin_secret_and_config_versions
from consensus.model.app_spec import AppSpec
from consensus.model.job import JobSpec
from consensus.model.spec_merge import list_differing_paths
from consensus.model.spec_patch import IDENTITY_FIELDS, get_value_at_path, parse_patch
from tests.sim.cluster.test_added_databases import cluster as cluster
from tests.sim.cluster.test_added_databases import git as git
from tests.sim.cluster.test_added_databases import shop as shop
from tests.sim.cluster.test_stack_settings import BOX, PASSWORD

CHECK = {"command": ["true"]}
SIDE = {"image": BOX["image"], "command": ["serve", "side"], "pull_policy": "never"}
# The services of the first three patches have no replicas, because the simulated engine lacks most of these features.
PATCHES = {
    "most": {
        "entrypoint": ["init"], "command": ["serve"], "args": ["most"], "working_dir": "/srv", "user": "7",
        "group_add": ["8"], "read_only": True, "cap_add": ["NET_ADMIN"], "cap_drop": ["CHOWN"], "privileged": True,
        "security_opt": ["no-new-privileges"], "devices": ["/dev/fuse"], "ulimits": {"nofile": 99}, "pids_limit": 9,
        "shm_size": "8M", "memswap_limit": "128M", "cpuset": "0", "oom_score_adj": 5, "stdin_open": True, "init": True,
        "logging": {"max_files": 7}, "env_fields": {"NODE": "node"}, "resources": {"memory_limit": "64M"},
        "binds": [{"host_path": "/srv", "mount_path": "/host", "read_only": True}],
        "scratch": [{"mount_path": "/tmp", "memory": True}],
        "secrets": [{"name": "token", "env": "TOKEN"}], "configs": [{"name": "motd", "target": "/etc/app/motd"}],
        "data_directories": [{"mount_path": "/etc/app"}], "anonymous_volumes": ["/cache"],
        "volumes": [{"name": "uploads", "mount_path": "/uploads"}], "startup_check": CHECK, "readiness_check": CHECK,
        "health_check": CHECK, "post_start": CHECK, "pre_stop": CHECK, "gpus": 1, "gpu_vendor": "nvidia.com",
        "image": "other:1", "env": {"MODE": "b", "GONE": None}, "labels": {"team": "a"}, "node_affinity": "zone=a",
        "tolerations": [{"key": "gpu"}], "spread": "zone", "service_affinity": "team=a", "stop_signal": "SIGINT",
        "priority_class": "low-priority", "stop_grace_period": "20s", "keep_lost": True, "hostname": "most",
        "extra_hosts": {"db": "10.0.0.1"}, "dns": ["10.0.0.2"], "dns_search": ["example.com"], "dns_opt": ["ndots:2"],
        "sysctls": {"net.core.somaxconn": "99"}, "networks": ["back"], "internal": True, "fs_group": 9,
        "init_containers": [{"name": "first", **SIDE}], "sidecars": [{"name": "side", **SIDE}], "service_links": True,
        "service": "front", "ports": [{"container_port": 81}], "restart": {"policy": "on-failure"},
        "drain_timeout": "3s", "depends_on": [{"app": "sized"}], "min_available": "50%", "reschedule_after": "1m",
        "update_strategy": {"type": "simple"}, "rebalance": False, "aliases": ["other"], "image_volumes": "discard",
        "routes": [{"domain": "www.example.com", "redirect": "https://example.com"}], "endpoint_mode": "dnsrr",
        "virtual_services": [{"name": "front"}],
    },
    "host": {
        "network_mode": "host", "networks": None, "pid": "host", "ipc": "host", "resolve_image": False,
        "stable_names": True, "image_digest": f"sha256:{'1' * 64}", "image_architectures": ["amd64"],
    },
    "rows": {
        "database": "postgres", "without_copy": "wait", "volumes": [{"name": "rows", "mount_path": "/rows"}],
        "pull_policy": "missing", "image_updates": {"mode": "notify"},
    },
    "global": {"mode": "global"},
    "sized": {"replicas": 2},
    "scaled": {"autoscale": {"min": 1, "max": 2, "cpu_target": 50}, "resources": {"cpu": 0.1}},
    "job": {
        "schedule": "@monthly", "time_zone": "Europe/Berlin", "concurrency_policy": "replace", "suspended": True,
        "starting_deadline": "1m", "completions": 2, "parallelism": 2, "backoff_limit": 3, "retry_delay": "5s",
        "timeout": "1h", "history": {"failed": 9},
    },
}  # fmt: skip


def test_the_patches_have_every_field():
    fields = {*AppSpec.__struct_fields__, *JobSpec.__struct_fields__}.difference(IDENTITY_FIELDS)
    assert {field for patch in PATCHES.values() for field, value in patch.items() if value is not None} == fields


@pytest.mark.slow
def test_every_field_setting_survives_deploy_and_restore_and_can_be_unset(shop):
    def request(method, path, body=None):
        with shop.cluster.client(1) as client:
            response = client.request(
                method, f"/api{path}", json=body, params={} if "stacks" in path else {"namespace": shop.name}
            )
        assert response.status_code == 200, response.text
        return response.json()["data"]

    def read(name):
        if name == "job":
            return msgspec.convert(request("GET", "/jobs/job")["spec"], JobSpec)
        spec = request("GET", f"/apps/{name}/history")["revisions"][0]["spec"]
        replicas = request("GET", f"/apps/{name}")["replicas"]
        return unpin_secret_and_config_versions(msgspec.convert(spec | {"replicas": replicas}, AppSpec))

    def change(services):
        # As with files, an existing app cannot change its mode.
        shop.admin("app", "delete", f"{shop.name}/global")
        request("PATCH", f"/stacks/{shop.name}/settings", {"services": services})
        shop.admin("stack", "wait", shop.name)

    def deploy(version):
        server = BOX | {"command": ["serve", "web"], "environment": {"VERSION": version, "MODE": "a", "GONE": "a"}}
        services = {name: server | {"scale": int(i > 2)} for i, name in enumerate(PATCHES)}
        services["job"] = server | {"restart": "no", "x-hivemind": {"schedule": "@yearly"}}
        shop.file.write_text(json.dumps({"services": services}))
        shop.admin("stack", "deploy", shop.name, "-f", shop.file)

    def check(names):
        for name in names:
            spec, patch = read(name), PATCHES[name]
            spec = replace(spec, image_digest=spec.pinned_image.partition("@")[2])
            assert [get_value_at_path(spec, each.path) or None for each in parse_patch(patch)] == [
                each.value or None for each in parse_patch(patch)
            ]
        manual = request("GET", f"/stacks/{shop.name}")["manual_changes"]
        assert {each["service"] for each in manual} <= PATCHES.keys() - names, manual

    deploy("1")
    original = {name: read(name) for name in PATCHES}
    for name, patch in PATCHES.items():
        assert all(get_value_at_path(original[name], each.path) != each.value for each in parse_patch(patch))
    shop.admin("secret", "create", "token", "-n", shop.name, "--from-literal", "a=b")
    shop.admin("config-file", "create", "motd", "-n", shop.name, "--from-literal", "a=b")
    change({name: {"patch": patch} for name, patch in PATCHES.items()})
    check(PATCHES.keys() - {"global"})
    deploy("2")
    check(PATCHES)

    (shop.folder / "passphrase").write_text(PASSWORD)
    (shop.folder / "target").mkdir()
    shop.admin("backup", "init", shop.folder / "target", "--passphrase-file", shop.folder / "passphrase")
    shop.admin("backup", "run", shop.name)
    shop.admin("stack", "rm", shop.name, "--volumes")
    shop.admin("backup", "restore", shop.name, "--yes")
    check(PATCHES)
    deploy("1")
    check(PATCHES)

    change({name: {"unset": list(patch)} for name, patch in PATCHES.items()})
    for name in PATCHES.keys() - {"global"}:
        assert list(list_differing_paths(original[name], read(name))) == []
    deploy("1")
    assert {name: read(name) for name in PATCHES} == original
