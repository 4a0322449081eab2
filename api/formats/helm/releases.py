"""Storage of Helm releases. As in Kubernetes, each release is a secret, with one version per revision."""

import base64
from collections.abc import Iterator
from compression import zstd
from typing import Any

import msgspec
from msgspec import Struct

from api.deploy_engine.model.decrypted import DecryptedValue, assign_variable_names
from api.deploy_engine.settings.secret_rows import find_secret, plan_secret_write
from api.dispatch.batch import Operation
from api.dispatch.call import Call
from api.formats import bounded_zstd
from api.formats.helm.storage_secrets import list_secrets
from api.http.errors import NotFound
from consensus.authorization.access import Access, RequiredPermission
from consensus.model.namespace import strip_namespace
from consensus.model.node import NodeStatus
from consensus.model.secret import RELEASE_PREFIX, Secret
from consensus.model.secret_and_config_versions import HELM_KIND
from consensus.model.sizes_and_durations import is_unsigned_integer
from consensus.store.state import State

VIEW_VALUES_PERMISSION = RequiredPermission(Access.OPERATE, "secrets:read")
"""The permission needed to see a release's values and objects."""


class Revision(Struct, frozen=True, kw_only=True):
    """One revision of a release: its chart, values and rendered objects.

    Attributes:
        number: the revision number. Without it, two identical revisions would collapse into one version of the secret.
        chart: the chart's name with its repository, as the user gave it.
        values: the user-supplied values.
        description: the user's description.
        kept: objects from earlier revisions that this one no longer contains, but that their resource policy keeps.
        decrypted: the parts of `values` that came from encrypted files.
    """

    number: int
    chart: str
    version: str
    app_version: str
    values: dict[str, Any]
    objects: list[dict[str, Any]]
    notes: str
    updated_at: str
    reason: str = "install"
    description: str = ""
    kept: list[dict[str, Any]] = []
    decrypted: list[DecryptedValue] = []

    @property
    def decrypted_texts(self) -> set[str]:
        """The decrypted values that responses must hide."""
        return set(assign_variable_names(self.decrypted).values())

    @property
    def event(self) -> str:
        """Helm's name for the event that created this revision: install, upgrade or rollback."""
        return self.reason.partition(" ")[0]


class ReleaseProgress(Struct, frozen=True, kw_only=True):
    """The status of a release's newest revision. It is stored in labels, since secret versions are immutable.

    Attributes:
        status: deployed or failed. A change that installs a revision counts as failed until it ends, so that the
            release can still be upgraded if the node stops midway.
        change: the event in progress, such as `upgrade`, or "".
        node: the ID of the node that executes the change, and its daemon's boot ID.
        failed: the numbers of earlier revisions that failed.
        message: the reason for a failure, with the hook's last log lines.
    """

    status: str = "deployed"
    change: str = ""
    node: str = ""
    failed: frozenset[int] = frozenset()
    message: str = ""

    def next(self, number: int) -> ReleaseProgress:
        """Return the initial progress of the revision that follows revision `number`."""
        return ReleaseProgress(failed=self.failed | {number} if self.status == "failed" else self.failed)


def read_release_progress(secret: Secret) -> ReleaseProgress:
    labels = secret.labels
    return ReleaseProgress(
        status=labels.get("status", "deployed"),
        change=labels.get("change", ""),
        node=labels.get("node", ""),
        failed=frozenset(map(int, filter(is_unsigned_integer, labels.get("failed", "").split()))),
        message=secret.description,
    )


def is_change_in_progress(state: State, progress: ReleaseProgress) -> bool:
    """Return whether a change is in progress, and the node that executes it is still up and has not restarted."""
    node_id, _, boot_id = progress.node.partition("/")
    node = state.nodes.get(node_id)
    return bool(progress.change) and node is not None and (node.status, node.boot_id) == (NodeStatus.READY, boot_id)


def make_node_and_boot_id(state: State, node_id: str) -> str:
    """Return the value of `ReleaseProgress.node` for a change that this node executes."""
    node = state.nodes.get(node_id)
    return f"{node_id}/{'' if node is None else node.boot_id}"


_PENDING = {"delete": "uninstalling", "test": "testing"}


def read_revision_status(state: State, secret: Secret, number: int | None = None) -> str:
    """Return a revision's status in Helm's terms. Defaults to the newest revision."""
    progress = read_release_progress(secret)
    if number in (None, secret.version):
        if is_change_in_progress(state, progress):
            return _PENDING.get(progress.change, f"pending-{progress.change}")
        return progress.status
    if number in progress.failed:
        return "failed"
    return "deployed" if number == find_deployed_revision(secret) else "superseded"


def find_deployed_revision(secret: Secret) -> int:
    """Return the number of the newest revision that did not fail, or of the newest revision if all failed."""
    return next(_list_successful_revisions(secret), secret.version)


def find_previous_good_revision(secret: Secret) -> int:
    """Return the number of the newest successful revision before the current one. Raises NotFound."""
    number = next((number for number in _list_successful_revisions(secret) if number < secret.version), None)
    if number is None:
        raise NotFound(f"release {get_release_name(secret)!r} has no earlier revision that worked")
    return number


def _list_successful_revisions(secret: Secret) -> Iterator[int]:
    """Return the revisions that did not fail, the newest first."""
    progress = read_release_progress(secret)
    failed = progress.failed | ({secret.version} if progress.status == "failed" else set())
    return (number for number in reversed(secret.versions) if number not in failed)


def find_release_secret(state: State, namespace: str, release: str) -> Secret | None:
    return find_secret(state, namespace, RELEASE_PREFIX + release)


def list_release_secrets(state: State) -> Iterator[Secret]:
    """Yield the secrets of all releases, ordered by key."""
    return list_secrets(state, "release")


def get_release_name(secret: Secret) -> str:
    return strip_namespace(secret.name).removeprefix(RELEASE_PREFIX)


def load_revision(call: Call, secret: Secret, number: int) -> Revision:
    """Load a revision of a release. Raises NotFound."""
    if number not in secret.versions:
        known = ", ".join(map(str, secret.versions))
        raise NotFound(f"release {get_release_name(secret)!r} has no revision {number}; there are: {known}")
    value = call.deps.secret_values.open(call.state, secret.name, number)
    return msgspec.msgpack.decode(bounded_zstd.decompress(value), type=Revision)


def plan_release_write(
    before: Secret | None, namespace: str, release: str, revision: Revision, progress: ReleaseProgress, *, is_new: bool
) -> Operation:
    """Return the operation that stores `progress`, and `revision` as a new one if it `is_new`."""
    failed = " ".join(map(str, sorted(progress.failed)))
    more = {"status": progress.status, "change": progress.change, "node": progress.node, "failed": failed}
    labels = {HELM_KIND: "release", "chart": revision.chart, "version": revision.version}
    content: dict[str, Any] = {
        "labels": labels | {name: text for name, text in more.items() if text},
        "description": progress.message,
    }
    if is_new:
        value = base64.b64encode(zstd.compress(msgspec.msgpack.encode(revision))).decode()
        content |= {"value": value, "encoding": "base64"}
    return plan_secret_write(before, namespace, RELEASE_PREFIX + release, content)
