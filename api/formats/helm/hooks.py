"""Helm hooks: chart objects that are created before or after an install, upgrade, rollback or delete. Pure.

https://helm.sh/docs/topics/charts_hooks/
"""

from collections.abc import Collection, Iterable, Iterator, Mapping
from typing import Any

from msgspec import Struct

from api.formats.kubernetes.manifests import Document, read_metadata
from consensus.model.sizes_and_durations import is_unsigned_integer

_HOOK, _WEIGHT, _POLICY = "helm.sh/hook", "helm.sh/hook-weight", "helm.sh/hook-delete-policy"
EVENTS = (
    "pre-install", "post-install", "pre-upgrade", "post-upgrade", "pre-rollback", "post-rollback", "pre-delete",
    "post-delete", "test",
)  # fmt: skip
_OLD_NAMES = {"test-success": "test"}
_ORDER = (
    "ServiceAccount", "Secret", "ConfigMap", "PersistentVolumeClaim", "Service", "DaemonSet", "Pod", "ReplicaSet",
    "Deployment", "HorizontalPodAutoscaler", "StatefulSet", "Job", "CronJob",
)  # fmt: skip
"""The order in which Helm creates objects of equal weight, limited to the kinds that Hivemind supports."""


class Hook(Struct, frozen=True, kw_only=True):
    """A Helm hook.

    Attributes:
        document: the Kubernetes object. A Pod is converted to a Job that runs it once.
        policies: the delete policies: before-hook-creation, hook-succeeded or hook-failed.
    """

    name: str
    kind: str
    events: tuple[str, ...]
    weight: int
    policies: frozenset[str]
    document: Document

    @property
    def runs(self) -> bool:
        """Whether this hook is a Job, which must succeed before the next hook starts."""
        return bool(self.document["kind"] == "Job")


def is_hook(document: Document) -> bool:
    return bool(_read_annotations(document).get(_HOOK))


def list_hooks(objects: Iterable[Document], events: Collection[str] = EVENTS) -> list[Hook]:
    """Return the hooks of any of `events`, in the order in which they are created: by weight, kind and name."""
    found = [hook for document in objects if is_hook(document) if (hook := _read_hook(document)).events]
    return sorted((hook for hook in found if set(hook.events) & set(events)), key=_hook_sort_key)


def group_hooks_for_creation(objects: Iterable[Document], event: str) -> Iterator[list[Hook]]:
    """Yield the hooks of `event` in groups that are created together. A job ends its group and must succeed."""
    group: list[Hook] = []
    for hook in list_hooks(objects, [event]):
        group.append(hook)
        if hook.runs:
            yield group
            group = []
    if group:
        yield group


def _read_annotations(document: Document) -> Mapping[str, Any]:
    metadata = read_metadata(document)
    return {} if metadata is None else metadata.annotations or {}


def _read_hook(document: Document) -> Hook:
    annotations = _read_annotations(document)
    named = [_OLD_NAMES.get(name, name) for name in _split_comma_list(annotations[_HOOK])]
    weight = str(annotations.get(_WEIGHT) or 0).strip()
    return Hook(
        name=str(document["metadata"].get("name", "")),
        kind=document["kind"],
        events=tuple(name for name in named if name in EVENTS),
        # As in Helm, a non-numeric weight counts as 0.
        weight=int(weight) if is_unsigned_integer(weight[1:] if weight.startswith(("+", "-")) else weight) else 0,
        policies=frozenset(_split_comma_list(annotations.get(_POLICY) or "before-hook-creation")),
        document=_convert_pod_to_job(document) if document["kind"] == "Pod" else document,
    )


def _split_comma_list(text: object) -> list[str]:
    return [word for part in str(text).split(",") if (word := part.strip().lower())]


def _hook_sort_key(hook: Hook) -> tuple[int, int, str, str]:
    number = _ORDER.index(hook.kind) if hook.kind in _ORDER else len(_ORDER)
    return hook.weight, number, hook.kind, hook.name


def _convert_pod_to_job(pod: Document) -> Document:
    spec = pod.get("spec") or {}
    template = {"metadata": {"labels": pod["metadata"].get("labels") or {}}, "spec": spec}
    limit = {"backoffLimit": 0} if isinstance(spec, dict) and spec.get("restartPolicy") == "Never" else {}
    return {**pod, "apiVersion": "batch/v1", "kind": "Job", "spec": {**limit, "template": template}}
