"""Avoids replacing a service's containers when its desired spec is equivalent to the running one.

The desired spec may order its mounts differently, have plain text where the running spec refers to a secret with the
same value, or need a value that the service already has in an older secret version, as after a rollback. The service
switches to the desired form at its next real update.
"""

from collections.abc import Callable, Mapping, Sequence
from typing import Any

from msgspec.structs import replace

from api.deploy_engine.model.desired_state import DesiredObjects
from api.deploy_engine.model.secret_substitution import (
    is_secret_variable_mount,
    list_container_secret_references,
    map_expandable_strings,
)
from api.deploy_engine.plan.changes import PlannedChange, to_request_spec
from api.specs.image_digest_pinning import strip_image_digests
from consensus.apply.manual_changes import strip_cluster_filled_fields, unpin_secret_and_config_versions
from consensus.model.app_spec import AppSpec
from consensus.model.container_settings import ContainerSettings
from consensus.model.image_pin import digests_by_image
from consensus.model.mounts import DataMount
from consensus.model.secret_references import EXPANDED_FIELDS, expand_references
from consensus.model.spec_merge import list_differing_paths, merge_three_way
from consensus.model.workload import WorkloadSpec
from consensus.queries.apps import secret_and_config_usage
from consensus.queries.deploys.stack_deploys import find_row_by_name
from consensus.queries.rollouts.secret_and_config_rollouts import find_versions_to_roll_out
from consensus.store.state import State

ReadSecret = Callable[[str, int], bytes | None]
"""Reads a secret: `(name, version)` → the value, or None if the node cannot decrypt it. Version 0 is the newest."""
GENERATED = ("variable.", "setting.")
_IN_PLACE = ("routes", "ports", "replicas")
"""The fields that can change without replacing containers."""
_WITH_REFERENCES = EXPANDED_FIELDS | {"secrets", "sidecars", "init_containers"}


def keep_equivalent_specs(
    state: State, stack: str, wanted: DesiredObjects, planned: Sequence[PlannedChange], read: ReadSecret
) -> DesiredObjects:
    """Return `wanted` with each equivalent service's spec replaced by the running one.

    If there is no such service, return the same object.
    """
    updates = (each for each in planned if each.verb == "update" and each.spec is not None)
    running = {
        each.name: to_request_spec(state, each.before) for each in updates if isinstance(each.before, WorkloadSpec)
    }
    # Let the deploy itself roll out a rotated secret, so that its success includes that rollout.
    apps = {name: find_row_by_name(state, "apps", stack, name) for name in running.keys() & wanted.apps.keys()}
    running = {
        name: live
        for name, live in running.items()
        if name not in apps or not find_versions_to_roll_out(state, apps[name])
    }
    specs = wanted.specs
    same = {name for name, live in running.items() if _is_equivalent(live, specs[name], wanted, read)}
    written = {(each.kind, each.name) for each in planned if each.kind in ("secret", "config-file") and each.operation}
    # A new version of a secret or config file replaces the containers anyway.
    same = {name for name in same if written.isdisjoint(_list_secrets_and_configs(running[name]))}
    if not same:
        return wanted
    forms = {name: replace(running[name], **_select_in_place_fields(running[name], specs[name])) for name in same}
    rendering = wanted.rendering
    if rendering is not None:
        rendering = replace(
            rendering,
            apps=_update_rendered_specs(rendering.apps, specs, forms),
            jobs=_update_rendered_specs(rendering.jobs, specs, forms),
        )
    unchanged = (name for name in same & wanted.apps.keys() if _has_same_routes_and_ports(forms[name], running[name]))
    return replace(
        wanted,
        apps={name: forms.get(name, spec) for name, spec in wanted.apps.items()},
        jobs={name: forms.get(name, spec) for name, spec in wanted.jobs.items()},
        kept=frozenset(unchanged),
        rendering=rendering,
    )


def _select_in_place_fields(live: WorkloadSpec, spec: WorkloadSpec) -> dict[str, Any]:
    """Return the desired values of the fields that need no new containers, keeping the items in their running order."""
    if not (isinstance(live, AppSpec) and isinstance(spec, AppSpec)):
        return {}
    changed = merge_three_way(live, live, spec, lambda path, _: path[0] in _IN_PLACE)
    return {name: getattr(changed, name) for name in _IN_PLACE}


def _has_same_routes_and_ports(form: Any, live: Any) -> bool:
    return bool((form.routes, form.ports) == (live.routes, live.ports))


def _update_rendered_specs(
    rendered: Mapping[str, Any], specs: Mapping[str, Any], forms: Mapping[str, Any]
) -> dict[str, Any]:
    """Apply the kept running specs to the recorded rendering, so that they do not look like manual changes."""
    return {
        name: merge_three_way(
            spec,
            unpin_secret_and_config_versions(specs[name]),
            unpin_secret_and_config_versions(forms[name]),
            lambda *_: True,
        )
        if name in forms
        else spec
        for name, spec in rendered.items()
    }


def _list_secrets_and_configs(spec: WorkloadSpec) -> set[tuple[str, str]]:
    kinds = (("secret", "secrets"), ("config-file", "config_files"))
    return {
        (kind, mount.name)
        for kind, table in kinds
        for mount in secret_and_config_usage.list_secret_or_config_mounts(spec, table)
    }


def _is_equivalent(live: WorkloadSpec, spec: WorkloadSpec, wanted: DesiredObjects, read: ReadSecret) -> bool:
    running = digests_by_image(live)
    if any(found.digest and running.get(tag) != found for tag, found in digests_by_image(spec).items()):
        return False
    old, new = replace(live, **_select_in_place_fields(live, spec)), spec
    if _count_secret_references(old) < _count_secret_references(new):
        # A plain value is becoming a secret, which is a real change.
        return False
    if any(
        path[0] not in _WITH_REFERENCES
        for path in list_differing_paths(strip_cluster_filled_fields(old), strip_cluster_filled_fields(new))
    ):
        return False

    def read_running(mount: DataMount) -> bytes | None:
        return read(mount.name, mount.version or 0)

    def read_wanted(mount: DataMount) -> bytes | None:
        content = wanted.secrets.get(mount.name)
        is_new = mount.version is None and content is not None and content.encoding == "text"
        return (content.content or "").encode() if content is not None and is_new else read_running(mount)

    resolved = _expand_secret_references(old, read_running), _expand_secret_references(new, read_wanted)
    return None not in resolved and not any(list_differing_paths(*resolved))


def _count_secret_references(spec: WorkloadSpec) -> int:
    return sum(len(list_container_secret_references(container)) for _, container in spec.containers)


def _expand_secret_references(spec: WorkloadSpec, read: Callable[[DataMount], bytes | None]) -> WorkloadSpec | None:
    """Return the spec with its secret references expanded, for comparison, or None if a value is unknown."""
    generated = (
        each
        for each in secret_and_config_usage.list_secret_or_config_mounts(spec, "secrets")
        if each.name.startswith(GENERATED)
    )
    values = {mount.name: read(mount) for mount in generated}
    if None in values.values():
        return None
    texts = {name: (value or b"").decode(errors="surrogateescape") for name, value in values.items()}

    def resolve(container: ContainerSettings) -> Any:
        variables = {each.env or "": texts[each.name] for each in container.secrets if is_secret_variable_mount(each)}
        mounts = [
            replace(each, name=f"{each.name}={texts[each.name]}", version=None, skipped=0)
            if each.name in texts
            else each
            for each in container.secrets
            if not is_secret_variable_mount(each)
        ]
        return replace(
            map_expandable_strings(container, lambda text: expand_references(text, variables)), secrets=mounts
        )

    resolved: WorkloadSpec = resolve(spec).map_side_containers(resolve)
    return strip_image_digests(resolved)
