"""Tests the pure parts of adoption planning. `inspected_container.json` is what Docker 28.5 reports of `SERVICE`."""

import json
from pathlib import Path

import pytest
from msgspec.structs import replace

from api.formats.compose.translation import translate_stack
from api.http.errors import Conflict
from api.stacks.adoption.broken_connections import list_broken_connection_refusals, order_connected_projects
from api.stacks.adoption.container_comparison import (
    FIELDS,
    ComparedField,
    ContainerAndReplacement,
    flatten_inspect_fields,
    list_differences,
)
from api.stacks.adoption.data_copy_plan import map_replacement_containers
from api.stacks.adoption.image_pinning import pin_running_images
from api.stacks.adoption.planner import check_data_in_writable_layers, list_replica_count_change_notes
from api.stacks.adoption.project_search import exclude_same_name_projects
from api.stacks.adoption.shared_data import list_host_path_uses, map_shared_paths_to_users
from consensus.store.state import State
from runtime.adoption.inventory import ProjectContainer, ProjectSurvey
from runtime.container_access import LayerData
from runtime.engine.base import ContainerInspection, Mount
from tests.consensus.making import CLUSTER

SERVICE = {
    "image": "busybox:local",
    "command": ["sh", "-c", "serve"],
    "environment": {"PASSWORD": "hunter2"},
    "restart": "always",
    "networks": {"proxy": None},
    "mem_limit": "100m",
    "cap_add": ["NET_ADMIN"],
    "healthcheck": {"test": ["CMD-SHELL", "true"]},
    "tmpfs": ["/t"],
    "extra_hosts": ["h=host-gateway"],
    "ulimits": {"nofile": 1000},
    "ports": [{"host_ip": "127.0.0.1", "published": "8082", "target": 80}],
}
OTHER_VALUES = {
    "Config.Env": ["PASSWORD=secret", "PATH=/bin"],
    "Config.Labels": {"team": "secret"},
    "Config.Healthcheck": {"Test": ["CMD", "secret"]},
    "Config.StopTimeout": 60,
    "HostConfig.PortBindings": {"80/tcp": [{"HostIp": "", "HostPort": "8082"}]},
    "HostConfig.RestartPolicy": {"Name": "no"},
    "HostConfig.LogConfig": {"Type": "syslog"},
    "HostConfig.Devices": [{"PathOnHost": "/dev/fuse"}],
    "HostConfig.Ulimits": [{"Name": "nofile", "Soft": 1, "Hard": 1}],
    "HostConfig.Tmpfs": {"/other": ""},
    "NetworkSettings.Networks": {"other": {}},
    "NetworkSettings.Networks.*.IPAMConfig": {"IPv4Address": "172.20.0.5"},
    **dict.fromkeys((f"HostConfig.{name}Mode" for name in ("Network", "Pid", "Ipc")), "host"),
    **dict.fromkeys((f"HostConfig.{name}" for name in ("MemorySwap", "PidsLimit")), 7),
    **dict.fromkeys((f"HostConfig.{name}" for name in ("CapAdd", "CapDrop")), ["CAP_KILL"]),  # noqa: RUF024
}


def read_inspection():
    return json.loads(Path(__file__).with_name("inspected_container.json").read_text())


def translate(**services):
    return translate_stack(
        State(cluster=CLUSTER), {"services": services, "networks": {"proxy": {"external": True}}}, "wiki"
    )


def compare(document, **keys):
    successor = map_replacement_containers(translate(app=SERVICE | keys))["app"]
    image = {"Config": {"Env": ["PATH=/bin"], "Cmd": ["/bin/sh"]}}
    return list_differences(
        ContainerAndReplacement(ContainerInspection(document, image), successor, frozenset({"app", "wiki"}))
    )


def make_container(name, *mounts, networks=(), **fields):
    parts = [text.split(":") for text in mounts]
    container = ProjectContainer(
        engine_id=name.ljust(64, "0"),
        name=name,
        service=name,
        number=1,
        image="app",
        is_one_off=False,
        is_running=True,
        restart_policy="always",
        mounts=tuple(Mount(kind="bind", source=each[0], target="/m", read_only="ro" in each) for each in parts),
        project=name,
        directory=f"/srv/{name}",
        networks=dict.fromkeys(networks, (name,)),
    )
    return replace(container, **fields)


def make_survey(containers, neighbours=(), *, image={}, labels={}, places={}):  # noqa: B006
    inspections = {each.engine_id: ContainerInspection({"Config": {"Labels": labels}}, image) for each in containers}
    more = {"neighbours": list(neighbours), "inspections": inspections, "places": places}
    return ProjectSurvey(containers=containers, volumes={}, writers={}, images={}, **more)


def test_every_field_is_classified_and_an_unchanged_service_has_no_difference():
    document = read_inspection()
    assert {path for path, _ in flatten_inspect_fields(document)} - FIELDS.keys() == set()
    assert compare(document) == []
    document["HostConfig"] |= {"Future": "secret", "Unset": None}
    assert compare(document) == ["unknown fields of the container, which were not compared: HostConfig.Future"]


def test_each_compared_field_yields_a_difference_without_its_value():
    for path in (path for path, kind in FIELDS.items() if isinstance(kind, ComparedField)):
        *sections, key = path.replace("*", "proxy").split(".")
        place = document = read_inspection()
        for section in sections:
            place = place[section]
        place[key] = OTHER_VALUES.get(path, "secret")
        text = " ".join(compare(document))
        assert (bool(text), "secret" in text, "hunter2" in text) == (True, False, False), path


def test_a_container_in_the_network_of_another_has_no_ports_or_hostname_to_compare():
    document = read_inspection()
    document["HostConfig"] |= {"NetworkMode": "container:vpn", "PortBindings": {}}
    document["Config"]["Hostname"] = "vpn"
    assert compare(document) == []


def test_a_disabled_restart_policy_is_explained():
    document = read_inspection()
    assert compare(document, restart="on-failure") == ["`restart` differs"]
    document["HostConfig"]["RestartPolicy"] = {"Name": "no"}
    assert compare(document) == ["`restart` is off in the container, which is expected if it was adopted before"]


def test_variables_are_listed_by_name():
    assert compare(read_inspection(), environment={"DEBUG": "1", "PATH": "/usr/bin"}) == [
        "changed variables: PATH",
        "removed variables: PASSWORD",
        "added variables: DEBUG",
    ]


def test_the_advice_for_data_in_a_container_layer_copies_it_into_a_new_folder():
    containers = [make_container(name) for name in "ab"]
    found = {
        each.engine_id: [LayerData(path="/data/db.sqlite3", kind="database", folder="/data")] for each in containers
    }
    survey = replace(make_survey(containers), layer_data=found)
    notes = check_data_in_writable_layers(translate(a={"image": "app"}, b={"image": "app"}), survey)
    for name, note in zip("ab", notes, strict=True):
        command = f"`mkdir {name}-data && docker cp -a {name}:/data {name}-data`, mount ./{name}-data/data at /data"
        assert (note.refused, command in str(note)) == (True, True), note


def test_stopped_new_and_scaled_services_are_listed():
    containers = [make_container("idle", is_running=False), make_container("web"), make_container("same")]
    wanted = translate(**{name: {"image": "app"} for name in ("idle", "new", "same")}, web={"image": "app", "scale": 2})
    notes = list_replica_count_change_notes(wanted, make_survey(containers))
    assert sorted(note.place for note in notes) == ["services.idle", "services.new", "services.web"]


@pytest.mark.parametrize(
    ("keys", "image", "taken", "expected", "is_noted"),
    [
        ({}, {"RepoTags": ["app:latest"]}, (), "app", False),
        ({}, {"RepoDigests": ["other@sha256:2", "app@sha256:1"]}, (), "app@sha256:1", False),
        ({}, {"RepoTags": ["app:old"]}, (), "sha256:id", True),
        ({}, {"RepoTags": ["app:latest"]}, ("app",), "sha256:id", True),
        ({"pull_policy": "never"}, {"RepoDigests": ["app@sha256:1"]}, (), "sha256:id", True),
        ({"pull_policy": "always"}, {"RepoDigests": ["app@sha256:1"]}, (), "app", False),
        ({"image": "app:2"}, {"RepoDigests": ["app@sha256:1"]}, (), "app:2", True),
    ],
)
def test_the_running_image_stays_unless_the_file_asks_for_another(keys, image, taken, expected, is_noted):
    survey = make_survey([make_container("web")], image={"Id": "sha256:id", "Architecture": "amd64", **image})
    wanted = pin_running_images(translate(web={"image": "app", **keys}), survey, taken)
    assert (wanted.apps["web"].pinned_image, bool(wanted.notes)) == (expected, is_noted)


def test_a_built_image_replaces_the_running_one():
    survey = make_survey([make_container("web")], image={"Id": "sha256:id"})
    wanted = pin_running_images(translate(web={"image": "app"}), survey, ["app"], built=["app"])
    assert (wanted.apps["web"].image, "is built" in wanted.notes[0].message) == ("app", True)


@pytest.mark.parametrize(
    ("own", "other", "shared"),
    [
        (["/srv/web/data"], "/srv/web/data:ro", 1),
        (["/srv/web/data:ro"], "/srv/web/data:ro", 1),
        (["/srv/web/data"], "/srv:ro", 1),
        (["/srv/web/conf:ro"], "/srv:ro", 0),
        (["/srv/web/conf:ro"], "/srv", 1),
        (["/srv/web/data"], "/link", 1),
        (["/srv/web/data"], "/srv/web/data2", 0),
        (["/srv/web/data", "/srv/web/data/other:ro"], "/srv/web/data/inner", 2),
        (["/srv/web/data", "/srv:ro"], "/elsewhere", 2),
        (["/srv/data"], "/elsewhere", 0),
        (["/srv/web/data", "/link:ro"], "/elsewhere", 2),
        (["/srv/web/data:ro", "/link:ro"], "/elsewhere", 0),
    ],
)
def test_folders_that_another_container_mounts_are_shared(own, other, shared):
    neighbour = make_container("backup", other, is_running=False)
    survey = make_survey([make_container("web", *own)], [neighbour], places={"/link": "/srv/web/data"})
    assert len(map_shared_paths_to_users(survey, list_host_path_uses(survey, {}))) == shared


def test_connected_projects_get_the_same_adoption_order_from_any_member():
    group = [
        make_container("cache", networks=["backend"], image="redis:7"),
        make_container("api", networks=["proxy", "backend"], mentions=("cache", "sso")),
        make_container("sso", networks=["proxy"]),
        make_container("edge", networks=["proxy"], ports=(443,)),
    ]
    for each in group:
        others = [*(other for other in group if other != each), make_container("alone", networks=["own"])]
        assert order_connected_projects([each], others) == ["cache", "sso", "api", "edge"]


@pytest.mark.parametrize(
    ("neighbour", "keys", "stacks", "message"),
    [
        ({"networks": ["proxy"]}, {}, {}, "web would be disconnected from other (project other)"),
        ({"networks": ["proxy"], "project": ""}, {}, {}, "start other from a compose file"),
        ({"networks": ["proxy"], "is_running": False}, {}, {}, ""),
        ({"joins": ("web".ljust(64, "0"),)}, {}, {}, "other would lose web"),
        ({"image": "traefik:v3"}, {}, {}, "would lose its route to web"),
        ({}, {"networks": {}}, {"proxy": ["edge"]}, "would never reach stack edge"),
        ({}, {}, {"proxy": ["edge"]}, ""),
        ({}, {"environment": {"DB": "postgres://host.docker.internal:15432/a"}}, {}, "Use the address db:5432"),
        ({}, {"environment": {"HOST": "192.0.2.1", "PORT": "15432"}}, {}, "Use the address db:5432"),
        ({}, {"environment": {"PUBLIC_URL": "http://192.0.2.1:15432"}}, {}, ""),
    ],
)
def test_an_adoption_that_would_break_a_connection_is_refused(neighbour, keys, stacks, message):
    own, other = make_container("web", networks=["proxy"]), make_container("other", **neighbour)
    database = {"image": "app", "ports": [{"published": "15432", "target": 5432}]}
    wanted = translate(web={"image": "app", "networks": {"proxy": None}, **keys}, db=database)
    survey = make_survey([own], [other], labels={"traefik.enable": "true"})
    notes = list_broken_connection_refusals(survey, map_replacement_containers(wanted), stacks, "192.0.2.1")
    assert [(note.refused, message in note.message) for note in notes] == [(True, True)] * bool(message)


def test_a_moved_folder_is_the_same_project_but_another_folder_of_that_name_is_not():
    survey = make_survey([make_container(name, project="docker") for name in ("web", "db", "other")])
    assert [each.name for each in exclude_same_name_projects(survey, "/srv/web", ["renamed", "db"]).containers] == [
        "web",
        "db",
    ]
    with pytest.raises(Conflict, match="has none of the file's services"):
        exclude_same_name_projects(survey, "/home/docker", ["wiki"])
