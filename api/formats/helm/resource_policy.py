"""Decides which objects survive the deletion of a Helm release.

These are the objects that the release did not create, and those with ``helm.sh/resource-policy: keep``.

https://helm.sh/docs/howto/charts_tips_and_tricks/#tell-helm-not-to-uninstall-a-resource
"""

import base64
from collections.abc import Callable, Collection, Iterable, Mapping
from typing import Any

from msgspec.structs import replace

from api.deploy_engine.model.desired_state import OWNER, DesiredObjects
from api.deploy_engine.settings.secret_rows import find_secret, plan_secret_write
from api.dispatch.batch import Operation
from api.dispatch.call import Call
from api.formats.helm.releases import VIEW_VALUES_PERMISSION, Revision, get_release_name
from api.formats.kubernetes.manifests import Document, read_metadata
from api.specs.stored_input_guard import limit_to_author_permissions
from consensus.model.certificate import Certificate
from consensus.model.secret import Secret
from consensus.model.secret_and_config_versions import OBJECT, SecretOrConfigMetadata, find_kubernetes_origin
from consensus.queries.namespace_authorization import make_namespace_lookup
from consensus.store.name_resolution import find_or_make_row_key
from consensus.store.state import State
from consensus.store.tables import list_rows_by_label

_POLICY = "helm.sh/resource-policy"
_KEPT_LABEL = "hivemind.kept"
"""Label of the secrets that a release left behind; its value is the release's name."""


def list_objects_to_keep(revisions: Iterable[Revision]) -> list[Document]:
    """Return the objects with the keep policy. If several revisions contain an object, the last one decides."""
    newest = {_get_kind_and_name(each): each for revision in revisions for each in (*revision.kept, *revision.objects)}
    return [each for each in newest.values() if _has_keep_policy(each)]


def inherit_kept_objects(previous: Revision, revision: Revision) -> Revision:
    """Return `revision` with the keep-policy objects of `previous` that it no longer contains."""
    present = set(map(_get_kind_and_name, revision.objects))
    return replace(
        revision, kept=[each for each in list_objects_to_keep([previous]) if _get_kind_and_name(each) not in present]
    )


def _get_kind_and_name(document: Document) -> tuple[str, str]:
    return str(document.get("kind")), getattr(read_metadata(document), "name", "")


def is_created_by_release(row: SecretOrConfigMetadata, release: Secret) -> bool:
    """Return whether the release created a secret or config file.

    Rows that earlier Hivemind versions created lack the release's label. Such a row counts as the release's if it came
    from a manifest and is no older than the release. It also counts if an earlier release of the same name left it
    behind.
    """
    owner = row.labels.get(OWNER) or row.labels.get(_KEPT_LABEL)
    if owner is not None:
        return owner == get_release_name(release)
    return OBJECT in row.labels and row.created_at_s >= release.created_at_s


def _is_uploaded_by_release(row: Certificate, release: Secret) -> bool:
    """Return whether the release created a certificate. One without a recorded owner must be no older than it."""
    if row.release is None:
        return row.created_at_s >= release.created_at_s
    return row.release == get_release_name(release)


def select_owned_objects(state: State, release: Secret, wanted: DesiredObjects) -> DesiredObjects:
    """Narrow `wanted` to the existing objects that the release created, ignoring others with the same names."""
    name = get_release_name(release)

    def own[T](rows: Mapping[str, T], table: str, is_own: Callable[[Any], bool]) -> dict[str, T]:
        found = (
            (
                each,
                getattr(state, table).get(
                    find_or_make_row_key(make_namespace_lookup(state, table), release.namespace, each)
                ),
            )
            for each in rows
        )
        return {each: rows[each] for each, row in found if row is not None and is_own(row)}

    policies = {each: state.network_policies.get(each) for each in wanted.policies}
    return replace(
        wanted,
        apps=own(wanted.apps, "apps", lambda app: app.spec.labels.get(OWNER) == name),
        jobs=own(wanted.jobs, "jobs", lambda job: job.spec.labels.get(OWNER) == name),
        secrets=own(wanted.secrets, "secrets", lambda row: is_created_by_release(row, release)),
        configs=own(wanted.configs, "config_files", lambda row: is_created_by_release(row, release)),
        certificates=own(wanted.certificates, "certificates", lambda row: _is_uploaded_by_release(row, release)),
        policies={each: row for each, row in policies.items() if row is not None and row.labels.get(OWNER) == name},
    )


def _has_keep_policy(document: Document) -> bool:
    metadata = read_metadata(document)
    annotations = (metadata.annotations if metadata is not None else None) or {}
    return str(annotations.get(_POLICY, "")).strip().lower() == "keep"


def plan_kept_secret_labels(
    state: State, namespace: str, release: str, secrets: Collection[str]
) -> dict[str, Operation]:
    """Return the operations that label kept secrets, so that `find_leftover_secrets` can find them later."""
    found = {name: secret for name in secrets if (secret := find_secret(state, namespace, name)) is not None}
    return {
        f"secret {name}": plan_secret_write(
            secret, namespace, name, {"labels": {**secret.labels, _KEPT_LABEL: release}}
        )
        for name, secret in found.items()
    }


def find_leftover_secrets(call: Call, namespace: str, release: str) -> list[dict[str, Any]]:
    """Return the Secrets that an earlier release of this name left behind, including their values.

    Only Secrets that the user may read are returned.
    """
    if not call.identity.get_allowed_namespaces(VIEW_VALUES_PERMISSION).holds(namespace):
        return []
    found: dict[str, dict[str, str]] = {}
    for secret in list_rows_by_label(call.state, "secrets", namespace, _KEPT_LABEL, release):
        limit_to_author_permissions(call, secret, namespace)
        value = call.deps.secret_values.open(call.state, secret.name, secret.version)
        owner, key = find_kubernetes_origin(secret)
        found.setdefault(owner, {})[key] = base64.b64encode(value).decode()
    return [
        {"apiVersion": "v1", "kind": "Secret", "metadata": {"name": name, "namespace": namespace}, "data": data}
        for name, data in found.items()
    ]
