"""Tests that fields derived from a variable are updated when the rendered spec is merged with the running spec.

Each way to derive a field is combined with each other one, and with a manual change of every other field.
"""

import itertools
from collections.abc import Iterator, Sequence
from typing import Any

import msgspec
import pytest
from msgspec.structs import replace

from api.deploy_engine.model.desired_state import DesiredObjects
from api.deploy_engine.render.manual_changes import keep_manual_changes
from api.deploy_engine.render.stack import Source, render
from api.deploy_engine.render.variables import ParsedStackFiles
from api.deploy_engine.settings.patch import StackSettingsChange, patch_settings
from consensus.apply.manual_changes import list_changed_fields
from consensus.model.app_spec import AppSpec, Port
from consensus.model.http_route import HttpRoute
from consensus.model.spec_patch import IDENTITY_FIELDS
from consensus.model.stack_settings import StackSettings
from tests.sim.cluster.test_every_field import PATCHES

PORT = "PORT"
OLD, NEW = 3000, 5000
SIDE = {"image": "side"}
DERIVATIONS: dict[str, tuple[dict[str, Any], dict[str, Any]]] = {
    "a saved domain": ({}, {"routes": [{"domain": "saved.example"}]}),
    "a saved domain with a port name": ({}, {"routes": [{"domain": "named.example", "port": "http"}]}),
    "a saved domain with its own port": ({}, {"routes": [{"domain": "other.example", "port": 81}]}),
    "a saved health check": ({}, {"patch": {"health_check": {"http": {"path": "/up"}}}}),
    "a saved port": ({}, {"patch": {"ports": [{"container_port": 53, "protocol": "udp"}]}}),
    "a saved variable": ({}, {"variables": {"URL": {"value": "http://web:${PORT}", "expand": True}}}),
    "a domain of the files": ({"routes": [{"domain": "files.example"}]}, {}),
    "a domain with the number": ({"routes": [{"domain": "files.example", "port": PORT}]}, {}),
    "a second port": ({"ports": [{"container_port": PORT, "name": "http"}, {"container_port": 9000}]}, {}),
    "a published port": ({"ports": [{"container_port": PORT, "name": "http", "host_port": 8080}]}, {}),
    "a readiness check": ({"readiness_check": {"tcp": {"port": PORT}}}, {}),
    "a mount path": ({"volumes": [{"name": "a", "mount_path": "/$PORT"}, {"name": "b", "mount_path": "/b"}]}, {}),
    "an init container": ({"init_containers": [{"name": "a$PORT", **SIDE}, {"name": "b", **SIDE}]}, {}),
}
"""The fields of the service in the files, and its settings."""
MANUAL_VALUES = {
    field: value
    for patch in PATCHES.values()
    for field, value in patch.items()
    if field in AppSpec.__struct_fields__ and value is not None
} | {"env": {"MANUAL": "1"}, "ports": [{"container_port": 82}], "routes": [{"domain": "manual.example"}]}


def read_files(fields: dict[str, Any], port: int) -> DesiredObjects:
    own = {"name": "web", "image": "web", "env": {PORT: "$PORT"}, "ports": [{"container_port": PORT, "name": "http"}]}
    text = msgspec.json.encode(own | fields).decode().replace(':"PORT"', f":{port}").replace("$PORT", str(port))
    apps = {"web": msgspec.json.decode(text, type=AppSpec)}
    return DesiredObjects(apps=apps, volumes={}, secrets={}, configs={}, unsized=frozenset(), notes=())


def render_apps(names: Sequence[str], port: int, *, files_port: int) -> dict[str, AppSpec]:
    """Render `web` and a worker that extends it, from files that were read with `files_port`."""
    fields = {field: value for name in names for field, value in DERIVATIONS[name][0].items()}
    changes = [{"variables": {PORT: str(port)}}, {"services": {"worker": {"extends": "web"}}}]
    settings = StackSettings()
    for change in (*changes, *({"services": {"web": DERIVATIONS[name][1]}} for name in names)):
        settings = patch_settings(settings, msgspec.convert(change, StackSettingsChange))
    files = read_files(fields, files_port)
    source = Source(objects=files, variables={PORT: str(files_port)}, labels={})
    readings = ParsedStackFiles(original=files, present=read_files(fields, port))
    return dict(render("shop", source, settings, {}, readings=readings).objects.apps)


def list_renderings(names: Sequence[str]) -> Iterator[tuple[AppSpec, AppSpec, AppSpec]]:
    """Yield each app as rendered before `PORT` changes, after that, and by the next push."""
    stages = [render_apps(names, port, files_port=read) for port, read in ((OLD, OLD), (NEW, OLD), (NEW, NEW))]
    yield from zip(*(each.values() for each in stages), strict=True)


def is_routable(spec: AppSpec) -> bool:
    return not any(field.startswith("routes") for field, _ in spec.problems())


@pytest.mark.parametrize("first", DERIVATIONS)
def test_an_unchanged_service_gets_the_newly_rendered_fields_on_the_next_push(first: str) -> None:
    for second in DERIVATIONS:
        for applied, rendered, pushed in list_renderings([first, second]):
            if is_routable(applied):
                assert keep_manual_changes(rendered, applied, applied) == rendered == pushed != applied, second


def test_the_sample_manual_values_cover_every_field() -> None:
    assert MANUAL_VALUES.keys() == set(AppSpec.__struct_fields__).difference(IDENTITY_FIELDS)


@pytest.mark.parametrize("name", DERIVATIONS)
def test_a_manual_change_of_one_field_marks_no_derived_field_as_manual(name: str) -> None:
    for (applied, rendered, _), (field, value) in itertools.product(list_renderings([name]), MANUAL_VALUES.items()):
        manual = getattr(msgspec.convert({"name": "web", "image": "web", field: value}, AppSpec), field)

        def change(spec: AppSpec, field: str = field, manual: Any = manual) -> AppSpec:
            own = getattr(spec, field)
            added = own | manual if isinstance(own, dict) else own + manual if isinstance(own, list) else manual
            return replace(spec, **{field: added})

        if is_routable(live := change(applied)):
            merged = keep_manual_changes(rendered, applied, live)
            assert list_changed_fields(merged, change(rendered)) == [], field
            assert merged.first_tcp_port == change(rendered).first_tcp_port, field


def make_web(ports: Sequence[int], **routes: int | None) -> AppSpec:
    served = [HttpRoute(domain=f"{name}.example", port=port) for name, port in routes.items()]
    return AppSpec(name="web", image="web", ports=list(map(Port, ports)), routes=served)


@pytest.mark.parametrize(
    ("applied", "live", "rendered", "merged"),
    [
        # The manual route names the old port, so it stays, and the saved one has to name the new port.
        (
            make_web([OLD], saved=None),
            make_web([OLD], saved=None, manual=OLD),
            make_web([NEW], saved=None),
            make_web([NEW, OLD], saved=NEW, manual=OLD),
        ),
        # A setting adds a second port.
        (
            make_web([OLD]),
            make_web([OLD], manual=None),
            make_web([81, OLD], saved=81),
            make_web([81, OLD], manual=OLD, saved=81),
        ),
        # The setting that added the only port is removed.
        (make_web([81], saved=81), make_web([81], saved=81, manual=None), make_web([]), make_web([81], manual=None)),
    ],
)
def test_a_manual_route_keeps_the_port_that_it_needs(
    applied: AppSpec, live: AppSpec, rendered: AppSpec, merged: AppSpec
) -> None:
    assert list_changed_fields(keep_manual_changes(rendered, applied, live), merged) == []


@pytest.mark.parametrize("scaling", [{"mode": "global"}, {"autoscale": {"min": 1, "max": 9, "cpu_target": 50}}])
def test_a_replica_count_chosen_by_the_cluster_is_not_a_manual_change(scaling: dict[str, Any]) -> None:
    applied = msgspec.convert({"name": "web", "image": "web", **scaling}, AppSpec)
    rendered = AppSpec(name="web", image="web", replicas=2)
    assert keep_manual_changes(rendered, applied, replace(applied, replicas=5)) == rendered
