"""Drift detection: finds the changes made to a stack since its git commit was deployed.

Fields that the cluster changes automatically do not count. Neither do secrets and the contents of volumes, which are
not in the repository.
"""

import hashlib
from collections.abc import Iterator
from typing import Any, Literal

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from consensus.log.feature_levels import UNPINNED_FINGERPRINTS
from consensus.model.added_database import find_added_database_volume
from consensus.model.app_spec import HOOK_LABEL, STACK_LABEL, AppSpec
from consensus.model.cluster_image import make_cluster_image_key
from consensus.model.job import JobSpec
from consensus.model.mounts import DataMount
from consensus.model.namespace import strip_namespace
from consensus.model.network_policy import NetworkPolicy
from consensus.model.pipeline_stack import Fingerprints
from consensus.queries.apps.dependencies import count_replicas_before_stop
from consensus.queries.apps.secret_and_config_usage import transform_secret_and_config_mounts
from consensus.queries.stacks.pauses import list_paused_services
from consensus.store.state import State
from consensus.store.tables import list_rows_by_label

_PINS = ("image_digest", "image_architectures")
"""These fields follow the image tag, and a new image for the same tag is not drift."""
_CLUSTER_MANAGED_FIELDS = ("name", "namespace", "anonymous_volumes", "data_directories")


class Drift(Struct, frozen=True, kw_only=True):
    """An object that differs from what the commit's deploy left.

    Attributes:
        kind: app, job, network-policy, config-file, or volume for a project folder from an older backup.
        fields: the names of the changed fields.
    """

    kind: str
    name: str
    change: Literal["added", "changed", "deleted"]
    fields: list[str] = []


def list_stack_objects(state: State, stack: str) -> Iterator[tuple[str, AppSpec | JobSpec | NetworkPolicy]]:
    """Yield the kind and the spec of each app, job and network policy with the stack's label."""
    for kind, table in (("app", "apps"), ("job", "jobs")):
        yield from ((kind, row.spec) for row in list_rows_by_label(state, table, stack, STACK_LABEL, stack))
    yield from (
        ("network-policy", row) for row in list_rows_by_label(state, "network_policies", stack, STACK_LABEL, stack)
    )


def fingerprint_stack_objects(state: State, stack: str, *, pins_secrets: bool = False) -> Fingerprints:
    """Return per-field hashes of the stack's objects, and of the config files that they mount.

    With `pins_secrets`, they include the secrets' versions, as all do below the level `UNPINNED_FINGERPRINTS`.
    """
    found: Fingerprints = {}
    paused = list_paused_services(state, stack)
    for kind, spec in list_stack_objects(state, stack):
        if HOOK_LABEL in spec.labels:
            continue
        name = strip_namespace(spec.name)
        resumed = _as_resumed(state, spec) if name in paused else spec
        found[f"{kind}/{name}"] = fingerprint_spec(state, resumed, pins_secrets=pins_secrets)
        for mount in () if isinstance(spec, NetworkPolicy) else spec.configs:
            if (file := state.config_files.get(mount.name)) is not None:
                found[f"config-file/{strip_namespace(file.name)}"] = {"content": _hash(file.version)}
    return found


def _as_resumed(state: State, spec: AppSpec | JobSpec | NetworkPolicy) -> AppSpec | JobSpec | NetworkPolicy:
    """Return a paused service's spec as it will be once resumed. A pause is no drift, because a push keeps it."""
    if isinstance(spec, AppSpec):
        return replace(spec, replicas=count_replicas_before_stop(state, state.apps[spec.name]))
    return replace(spec, suspended=False) if isinstance(spec, JobSpec) else spec


def fingerprint_spec(
    state: State, spec: AppSpec | JobSpec | NetworkPolicy, *, pins_secrets: bool = False
) -> dict[str, str]:
    if state.feature_level >= UNPINNED_FINGERPRINTS and not pins_secrets and not isinstance(spec, NetworkPolicy):
        spec = transform_secret_and_config_mounts(spec, _unpin_secret)
    fields = _map_user_controlled_fields(state, spec)
    return {name: _hash(fields[name]) for name in sorted(fields)}


def _unpin_secret(table: str, mount: DataMount) -> DataMount:
    return mount.unpinned if table == "secrets" else mount


def _map_user_controlled_fields(state: State, spec: AppSpec | JobSpec | NetworkPolicy) -> dict[str, Any]:
    """Return the fields that users control. Default values are omitted, so that newly added fields are not drift."""
    fields = _drop_image_digests(msgspec.to_builtins(spec))
    for name in _CLUSTER_MANAGED_FIELDS:
        fields.pop(name, None)
    if isinstance(spec, AppSpec) and (spec.autoscale is not None or spec.mode == "global"):
        fields.pop("replicas", None)
    if isinstance(spec, NetworkPolicy) or (isinstance(spec, AppSpec) and spec.image_updates is not None):
        return fields
    if make_cluster_image_key(spec.namespace, spec.image) in state.cluster_images:
        # An image that was built from other files keeps its name.
        fields["image"] = f"{spec.image}@{spec.image_digest}"
    return fields


def _drop_image_digests(fields: dict[str, Any]) -> dict[str, Any]:
    kept = {name: value for name, value in fields.items() if name not in _PINS}
    return kept | {
        name: list(map(_drop_image_digests, kept[name])) for name in ("sidecars", "init_containers") if name in kept
    }


def _hash(value: object) -> str:
    return hashlib.blake2b(msgspec.json.encode(value, order="sorted"), digest_size=6).hexdigest()


def list_drift(state: State, stack: str, deployed: Fingerprints) -> list[Drift]:
    """Return how the stack differs from a deploy's fingerprints.

    The image of a database added through settings is ignored, because no deploy reverts it.
    """
    present = fingerprint_stack_objects(state, stack)
    for kind, spec in list_stack_objects(state, stack):
        key = f"{kind}/{strip_namespace(spec.name)}"
        if (
            isinstance(spec, AppSpec)
            and find_added_database_volume(spec) is not None
            and key in deployed
            and key in present
        ):
            present[key]["image"] = deployed[key]["image"]
    if any(present.get(key, fields) != fields for key, fields in deployed.items()):
        # Version 0.8.0 recorded hashes that include the secrets' versions.
        for key, fields in fingerprint_stack_objects(state, stack, pins_secrets=True).items():
            present[key] |= dict(fields.items() & deployed.get(key, {}).items())
    return compare_fingerprints(deployed, present)


def compare_fingerprints(deployed: Fingerprints, present: Fingerprints) -> list[Drift]:
    """Compare a deploy's fingerprints with the current ones, and return the differences."""
    found = []
    for key in sorted(deployed.keys() | present.keys()):
        kind, _, name = key.partition("/")
        before, now = deployed.get(key), present.get(key)
        if before is not None and now is not None:
            if fields := sorted(field for field in before.keys() | now.keys() if before.get(field) != now.get(field)):
                found.append(Drift(kind=kind, name=name, change="changed", fields=fields))
        elif kind != "config-file":
            # A config file is tracked only while it is mounted, so adding or removing one shows up as a change to an
            # app.
            found.append(Drift(kind=kind, name=name, change="added" if before is None else "deleted"))
    return found
