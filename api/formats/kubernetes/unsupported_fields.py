"""Warnings and refusals for the fields of Kubernetes objects that Hivemind does not support. Pure."""

from collections.abc import Iterator, Mapping
from functools import cache
from typing import Any

from msgspec import Struct, inspect

from api.deploy_engine.model.desired_state import DeployNote

_SILENTLY_IGNORED = frozenset((
    "accessModes", "allocateLoadBalancerNodePorts", "apiVersion", "capacity", "clusterIPs",
    "fsGroupChangePolicy", "ipFamilies", "ipFamilyPolicy", "kind",
    "persistentVolumeReclaimPolicy", "podManagementPolicy", "preemptionPolicy",
    "preferredDuringSchedulingIgnoredDuringExecution", "revisionHistoryLimit",
    "schedulerName", "seccompProfile", "serviceAccount", "status", "successThreshold", "terminationMessagePath",
    "terminationMessagePolicy", "trafficDistribution", "ttlSecondsAfterFinished", "type",
    "unhealthyPodEvictionPolicy", "volumeMode",
))  # fmt: skip
"""Fields that are ignored silently, because Hivemind decides these things itself or they only tune Kubernetes."""
_DEFAULTS: Mapping[str, Any] = {
    "completionMode": "NonIndexed",
    "dnsPolicy": "ClusterFirst",
    "internalTrafficPolicy": "Cluster",
    "loadBalancerSourceRanges": ["0.0.0.0/0"],
    "sessionAffinity": "None",
}
_REFUSED: Mapping[str, str] = {
    "completionMode": "expected NonIndexed: the containers of a job get no numbers",
    "loadBalancerSourceRanges": "not supported: published ports are open to all clients",
    "volumeDevices": "not supported: use volumeMounts",
}
_ADVICE: Mapping[str, str] = {
    "imagePullSecrets": "use `hivemind registry login`",
    "internalTrafficPolicy": "`hivemind service update --prefer local` keeps connections on their node where it can",
}


def check_unsupported_fields(place: str, value: Any, kind: type[Struct]) -> Iterator[DeployNote]:
    """Yield warnings and refusals for the fields of `value` that the struct `kind` does not declare.

    `value` is the object at `place`, and must already be valid for `kind`.
    """
    ignored = []
    for path, name, given in _find_unknown_fields(value, _get_type_info(kind), ""):
        if name in _SILENTLY_IGNORED or given == _DEFAULTS.get(name):
            continue
        if name in _REFUSED:
            yield DeployNote(f"{place}.{path}", _REFUSED[name], refused=True)
        elif name in _ADVICE:
            yield DeployNote(f"{place}.{path}", f"ignored: {_ADVICE[name]}")
        else:
            ignored.append(path)
    if ignored:
        yield DeployNote(place, f"ignored: {', '.join(ignored)}")


@cache
def _get_type_info(kind: type[Struct]) -> inspect.Type:
    """Return a struct's type info. Cached, since this takes milliseconds and a file may have hundreds of objects."""
    return inspect.type_info(kind)


def _find_unknown_fields(value: Any, info: inspect.Type, path: str) -> Iterator[tuple[str, str, Any]]:
    """Yield (path, name, value) for each unknown field. Empty values are skipped."""
    for each in info.types if isinstance(info, inspect.UnionType) else (info,):
        each = each.type if isinstance(each, inspect.Metadata) else each
        if isinstance(each, inspect.StructType) and isinstance(value, Mapping):
            known = _map_struct_field_types(each.cls)
            for name, item in value.items():
                inner = f"{path}.{name}".lstrip(".")
                if name in known:
                    yield from _find_unknown_fields(item, known[name], inner)
                elif item not in (None, False, "", [], {}):
                    yield inner, name, item
        elif isinstance(each, inspect.ListType) and isinstance(value, list):
            for i, item in enumerate(value):
                key = item.get("name", i) if isinstance(item, Mapping) else i
                yield from _find_unknown_fields(item, each.item_type, f"{path}[{key}]")


@cache
def _map_struct_field_types(kind: type[Struct]) -> Mapping[str, inspect.Type]:
    info = inspect.type_info(kind)
    assert isinstance(info, inspect.StructType)
    return {field.encode_name: field.type for field in info.fields}
