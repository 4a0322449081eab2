"""Tests that rendering a stack depends only on its source and settings, and preserves manual changes."""

import msgspec
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from msgspec.structs import replace

from api.deploy_engine.model.database_specs import make_database_app_spec
from api.deploy_engine.model.desired_state import DesiredObjects
from api.deploy_engine.model.route_guards import find_serving_route, list_missing_guards
from api.deploy_engine.model.secret_substitution import map_secret_references
from api.deploy_engine.render.manual_changes import keep_manual_changes
from api.deploy_engine.render.stack import Source, render
from api.deploy_engine.render.variables import ParsedStackFiles
from api.deploy_engine.settings.patch import StackSettingsChange, patch_settings
from api.stacks.source.legacy_stack_import import _remove_stack_settings_from_spec, _revert_mistaken_references
from consensus.model.app_spec import STACK_LABEL, AppSpec, Port
from consensus.model.http_route import HttpRoute
from consensus.model.mounts import VolumeMount
from consensus.model.spec_merge import list_differing_paths, merge_three_way
from consensus.model.stack_settings import ServiceSettings, StackSettings

POSTGRES = msgspec.to_builtins(make_database_app_spec("postgres", "postgres", "postgres:17"))
CHANGES = [
    {"variables": {"MODE": "postgres"}},
    {"variables": {"DB_USER": {"value": "postgres", "secret": True}}},
    {"variables": {"UNUSED": {"value": "/var/lib", "secret": True}}},
    {"services": {"web": {"variables": {"FIXED": "other"}}}},
    {"services": {"web": {"variables": {"TOKEN": {"value": "data", "secret": True}}}}},
    {"services": {"web": {"routes": [{"domain": "a.example", "port": 9000}]}}},
    {"services": {"web": {"routes": [{"domain": "own.example", "path": "/api", "port": 80}]}}},
    {"services": {"web": {"replicas": 3}}},
    {"services": {"web": {"resources": {"memory_limit": "64M"}}}},
    {"services": {"cache": {"spec": {"name": "cache", "image": "cache"}}}},
    {
        "services": {
            "postgres": {
                "spec": POSTGRES,
                "database": {"engine": "postgres", "variable": "DATABASE_URL", "services": None},
            }
        }
    },
]
SUBSETS = st.lists(st.sampled_from(range(len(CHANGES))), unique=True)
"""Of the settings that version 0.7.0 knows."""
CHANGES += [
    {"services": {"web": {"patch": {"volumes": [{"name": "uploads", "mount_path": "/uploads"}]}}}},
    {"services": {"web": {"patch": {"args": ["serve"], "ports": [{"container_port": 53, "protocol": "udp"}]}}}},
    {"services": {"worker": {"extends": "web", "patch": {"args": ["work"]}}}},
]
ALL_SUBSETS = st.lists(st.sampled_from(range(len(CHANGES))), unique=True)


def read_source(variables):
    """Return what the files describe with these variables."""
    env = {name: variables.get(name, "default") for name in ("MODE", "DB_USER")} | {"FIXED": "postgres"}
    route = HttpRoute(domain="own.example", allow_from=("10.0.0.0/8",))
    web = AppSpec(name="web", image="web", env=env, ports=[Port(80)], routes=[route])
    return DesiredObjects(apps={"web": web}, volumes={}, secrets={}, configs={}, unsized=frozenset({"web"}), notes=())


def render_changes(order):
    made = StackSettings()
    for index in order:
        made = patch_settings(made, msgspec.convert(CHANGES[index], StackSettingsChange))
    source = Source(objects=read_source({}), labels={STACK_LABEL: "shop"})
    readings = ParsedStackFiles(original=read_source({}), present=read_source(made.interpolation_variables))
    return render("shop", source, made, map_secret_references(made.secret_variables), readings=readings)


@settings(max_examples=30)
@given(order=ALL_SUBSETS)
def test_the_order_of_independent_settings_does_not_matter(order):
    one, other = (render_changes(each).objects for each in (order, sorted(order)))
    assert list(list_differing_paths(one.apps, other.apps)) == []
    assert (one.secrets, one.volumes, one.unsized) == (other.secrets, other.volumes, other.unsized)


@settings(max_examples=30)
@given(order=SUBSETS, variable=st.sampled_from(range(3)))
def test_a_variable_changes_only_the_fields_that_name_it(order, variable):
    others = [each for each in order if each != variable]
    before, after = (render_changes(each).objects.apps for each in (others, [*others, variable]))
    mount = ("web", "secrets", "env:HIVEMIND_SECRET_DB_USER")
    expected = [{("web", "env", "MODE")}, {("web", "env", "DB_USER"), mount}, set()][variable]
    assert set(list_differing_paths(before, after)) == expected


@settings(max_examples=30)
@given(order=SUBSETS)
def test_the_record_for_older_nodes_recovers_the_source(order):
    rendered = render_changes(order)
    assert (
        list(
            list_differing_paths(
                _remove_stack_settings_from_spec(rendered.objects.apps["web"], rendered.settings),
                rendered.base.apps["web"],
            )
        )
        == []
    )


def test_a_variable_change_is_deferred_if_the_client_parsed_the_files_differently():
    made = patch_settings(StackSettings(), StackSettingsChange(variables={"MODE": "new"}))
    source = Source(objects=read_source({"MODE": "from the client"}), labels={})
    for readings in (None, ParsedStackFiles(original=read_source({}), present=read_source({"MODE": "new"}))):
        rendered = render("shop", source, made, {}, readings=readings)
        assert rendered.objects.apps["web"].env["MODE"] == "from the client"
        assert [(each.kind, each.name) for each in rendered.unapplied] == [("variable", "MODE")]


def test_the_import_removes_only_the_references_that_the_files_lack():
    user = "$(HIVEMIND_SECRET_USER)"
    read_env = {"PGDATA": "/var/lib/postgresql/[data]", "URL": f"postgres://{user}@db", "USER": user, "OWN": "a"}
    env = {"PGDATA": f"/var/lib/{user}ql/[data]", "URL": f"{user}://{user}@db", "USER": user, "OWN": f"b{user}"}
    own, files = (AppSpec(name="db", image="db", env=each) for each in (env, read_env))
    assert _revert_mistaken_references(own, files, {"HIVEMIND_SECRET_USER"}).env == read_env | {"OWN": f"b{user}"}
    assert _revert_mistaken_references(own, files, ()) == own


SPECS = st.builds(
    AppSpec,
    name=st.just("web"),
    image=st.sampled_from(["a", "b"]),
    env=st.dictionaries(st.sampled_from("AB"), st.sampled_from("xy")),
    volumes=st.lists(
        st.builds(VolumeMount, st.sampled_from(["u", "v"]), st.sampled_from(["/a", "/b"])),
        unique_by=lambda mount: mount.mount_path,
    ),
)


@settings(max_examples=40)
@given(rendered=SPECS, applied=SPECS, live=SPECS)
def test_a_merge_takes_the_manual_changes_from_the_running_spec_and_the_rest_from_the_render(rendered, applied, live):
    manual, merged = set(list_differing_paths(applied, live)), keep_manual_changes(rendered, applied, live)
    assert manual.isdisjoint(list_differing_paths(merged, live))
    assert manual.issuperset(list_differing_paths(merged, rendered))
    assert list(list_differing_paths(keep_manual_changes(rendered, applied, live, manual), rendered)) == []
    assert list(list_differing_paths(merge_three_way(applied, applied, live, lambda *_: True), live)) == []


def test_a_digest_is_kept_only_if_it_has_changed_since_the_last_render():
    first, second, third = (AppSpec(name="web", image="web", image_digest=f"sha256:{each * 64}") for each in "123")
    assert keep_manual_changes(second, first, first) == second
    assert keep_manual_changes(first, first, third) == third
    assert keep_manual_changes(replace(second, image="new"), first, third) == replace(second, image="new")


@pytest.mark.parametrize("guard", [{"login": "staff"}, {"allow_from": ("192.0.2.0/24",)}, {"basic_auth": "users"}])
@pytest.mark.parametrize("outer", [{"domain": "a.example"}, {"domain": "*.example"}, None])
def test_a_restricted_path_stays_restricted_after_its_service_is_renamed(guard, outer):
    domain = "own.example" if outer is None else "a.example"
    admin = HttpRoute(domain=domain, path="/admin", port=9, **guard)
    services = {
        "old": ServiceSettings(routes=(admin,)),
        "web": ServiceSettings(routes=(HttpRoute(**outer),) if outer else ()),
    }
    base = read_source({})
    base = replace(base, apps={"web": replace(base.apps["web"], routes=[HttpRoute(domain="own.example")])})
    web = render("shop", Source(objects=base, labels={}), StackSettings(services=services), {}).objects.apps["web"]
    serving = find_serving_route({route.key: route for route in web.routes}, replace(admin, path="/admin/users"))
    assert (list_missing_guards(serving, admin), web.find_route_port(serving)) == ([], 80)
