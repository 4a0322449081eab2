"""Tests the translation of compose services with a schedule into jobs."""

import msgspec
import pytest

from api.formats.compose.model import ComposeProject
from api.formats.compose.project import translate_project
from consensus.model.dependency import Dependency
from consensus.model.workload import WorkloadSpec

DAILY = {"schedule": "@daily"}


def translate(extension=DAILY, others=None, top=None, **keys):
    services = {"Tick": {"image": "app", "x-hivemind": extension, **keys}, **(others or {})}
    return translate_project(msgspec.convert({"services": services, **(top or {})}, ComposeProject), "shop")


def test_the_job_has_all_container_settings_of_the_service():
    keys = {
        "command": ["bill"],
        "environment": {"A": "1"},
        "volumes": [{"source": "data", "target": "/data"}],
        "secrets": [{"source": "token"}],
        "networks": ["back"],
        "mem_limit": "1g",
        "user": "7",
        "deploy": {"placement": {"constraints": ["node.labels.disk==ssd"]}},
    }
    wanted, app = translate(**keys), translate({}, **keys).apps["tick"]
    assert (wanted.apps, wanted.refusals) == ({}, [])
    for field in WorkloadSpec.__struct_fields__:
        assert getattr(wanted.jobs["tick"], field) == getattr(app, field), field


@pytest.mark.parametrize(
    ("settings", "keys", "expected"),
    [
        ({}, {}, {"concurrency_policy": "forbid", "backoff_limit": 0, "time_zone": "UTC", "suspended": False}),
        ({}, {"restart": "always"}, {"backoff_limit": 0}),
        ({}, {"restart": "on-failure"}, {"backoff_limit": 6}),
        ({}, {"restart": "on-failure:2"}, {"backoff_limit": 2}),
        ({"backoff_limit": "3"}, {"restart": "on-failure:2"}, {"backoff_limit": 3}),
        ({"time_zone": "Asia/Tokyo", "timeout": "90"}, {}, {"time_zone": "Asia/Tokyo", "timeout": 90}),
        ({"concurrency_policy": "allow"}, {"scale": 0}, {"concurrency_policy": "allow", "suspended": True}),
    ],
)
def test_schedule_settings_become_job_fields(settings, keys, expected):
    job = translate(DAILY | settings, **keys).jobs["tick"]
    assert {field: getattr(job, field) for field in expected} == expected


@pytest.mark.parametrize(
    ("extension", "keys", "place"),
    [
        *(({"schedule": bad}, {}, "x-hivemind.schedule") for bad in ("nightly", "", None, 5, ["@daily"], "0 0 30 2 *")),
        (DAILY | {"time_zone": "Mars/Base"}, {}, "x-hivemind.time_zone"),
        (DAILY | {"concurrency_policy": "queue"}, {}, "x-hivemind.concurrency_policy"),
        (DAILY | {"timeout": "soon"}, {}, "x-hivemind.timeout"),
        (DAILY | {"timezone": "UTC"}, {}, "x-hivemind"),
        (DAILY | {"routes": ["a.test=80"]}, {}, "x-hivemind.routes"),
        (DAILY | {"database": "postgres"}, {}, "x-hivemind.database"),
        ({"time_zone": "UTC"}, {}, "x-hivemind.time_zone"),
        (DAILY, {"deploy": {"mode": "global"}}, "deploy.mode"),
        (DAILY, {"network_mode": "service:web"}, "x-hivemind.schedule"),
    ],
)
def test_a_refusal_names_the_field(extension, keys, place):
    refusals = translate(extension, {"web": {"image": "app"}}, **keys).refusals
    assert str(refusals[0]).startswith(f"services.Tick.{place}: ")


@pytest.mark.parametrize("extension", [{}, DAILY], ids=["server", "scheduled"])
def test_no_service_can_wait_for_a_scheduled_one(extension):
    web = {"image": "app", "depends_on": {"Tick": {}}, "x-hivemind": extension}
    (refusal,) = translate(others={"web": web}).refusals
    assert str(refusal).startswith("services.web.depends_on.Tick: ")


def test_inherited_server_settings_are_ignored_with_a_warning():
    server = {
        "ports": [{"target": 80, "published": "8080"}],
        "labels": {"traefik.http.routers.web.rule": "Host(`a.test`)"},
        "healthcheck": {"test": ["CMD", "true"]},
    }
    wanted = translate(
        others={"web": {"image": "app", **server}}, top={"x-hivemind": {"image_updates": "auto"}}, **server
    )
    notes = "\n".join(map(str, wanted.notes))
    assert (wanted.refusals, wanted.apps["web"].domains) == ([], {"a.test"})
    assert "ignored in a service with a schedule: ports, labels of Traefik, healthcheck" in notes
    assert "keeps its image when `image_updates` gives web a new one" in notes


def test_a_dependency_on_a_sidecar_resolves_to_its_app():
    others = {"vpn": {"image": "vpn"}, "web": {"image": "app", "network_mode": "service:vpn"}}
    job = translate(others=others, depends_on={"vpn": {"restart": True}}).jobs["tick"]
    assert job.depends_on == [Dependency(app="web", condition="started")]
