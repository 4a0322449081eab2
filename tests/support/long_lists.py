"""Request bodies in which one list or map is long, for every such field of apps, network policies and services."""

from annotationlib import Format, get_annotations
from collections.abc import Callable, Iterator
from typing import Any

from msgspec import inspect

from consensus.model.app_spec import AppSpec
from consensus.model.network_policy import NetworkPolicy
from consensus.model.service import ServiceChange

KINDS = {"app": AppSpec, "policy": NetworkPolicy, "service": ServiceChange}


def _address(i: int) -> str:
    return f"192.0.{i // 250}.{i % 250 + 1}"


ITEMS: dict[str, Callable[[int], Any]] = {
    "aliases": lambda i: f"a{i}",
    "allow_from": lambda i: f"{_address(i)}/32",
    "anonymous_volumes": lambda i: f"/a{i}",
    "binds": lambda i: {"host_path": f"/srv/{i}", "mount_path": f"/m{i}", "read_only": True},
    "cap_add": lambda i: "NET_ADMIN",
    "cap_drop": lambda i: "NET_ADMIN",
    "configs": lambda i: {"name": "c", "target": f"/c/{i}"},
    "data_directories": lambda i: {"mount_path": f"/d{i}"},
    "depends_on": lambda i: {"app": f"a{i}"},
    "devices": lambda i: f"/dev/d{i}",
    "dns": _address,
    "egress_rules": lambda i: {"ports": [{"port_min": i + 1}], "to": [{"ip_block": f"{_address(i)}/32"}]},
    "empty": lambda i: f"e{i}",
    "endpoints": lambda i: {"ip_address": _address(i), "port": 80},
    "env_fields": lambda i: "id",
    "expressions": lambda i: {"key": f"k{i}", "operator": "Exists"},
    "extra_hosts": _address,
    "from": lambda i: {"ip_block": f"{_address(i)}/32"},
    "image_architectures": lambda i: "amd64",
    "ingress_rules": lambda i: {"ports": [{"port_min": i + 1}], "from": [{"ip_block": f"{_address(i)}/32"}]},
    "init_containers": lambda i: {"name": f"c{i}", "image": "i"},
    "app.ports": lambda i: {"container_port": 30_000 - i, "host_port": 2000 + i, "name": f"p{i}"},
    "policy.ports": lambda i: {"port_min": i + 1},
    "service.ports": lambda i: {"port": i + 1, "host_port": 2000 + i},
    "policy_types": lambda i: "ingress",
    "routes": lambda i: {"domain": f"d{i}.test", "tls": "off"},
    "scratch": lambda i: {"mount_path": f"/s{i}"},
    "secrets": lambda i: {"name": "s", "target": f"/s/{i}"},
    "security_opt": lambda i: "no-new-privileges",
    "sidecars": lambda i: {"name": f"c{i}", "image": "i"},
    "steps": lambda i: 50,
    "to": lambda i: {"ip_block": f"{_address(i)}/32"},
    "tolerations": lambda i: {"key": f"k{i}", "operator": "Exists"},
    "ulimits": lambda i: 1,
    "virtual_services": lambda i: {"name": f"s{i}"},
    "app.virtual_services.ports": lambda i: {"port": i + 1},
    "volumes": lambda i: {"name": f"v{i}", "mount_path": f"/v{i}"},
    "weights": lambda i: 1,
}
"""The items of fields by their names. Fields of texts need no entry."""
_KEYS = {"sysctls": "net.k"}
_BASES: dict[str, dict[str, Any]] = {
    "app": {"name": "web", "image": "i", "ports": [{"container_port": 80}]},
    "policy": {"name": "web", "selector": {}},
    "service": {"name": "web", "ports": [{"port": 80}], "load_balancing_strategy": "weighted-round-robin"},
}
_AROUND: dict[str, dict[str, Any]] = {
    "routes": {"domain": "d.test", "tls": "off"},
    "data_directories": {"mount_path": "/d"},
    "expressions": {"key": "k", "operator": "In"},
    "virtual_services": {"name": "web"},
    "pre": {"command": ["true"], "image": "i"},
    "init_containers": {"name": "c", "image": "i"},
}
"""What an object needs beside its long field."""
Step = tuple[str, inspect.Type, dict[str, Any]]
"""A field's name and type, and the tag of the object that has the field."""


def _find(kind: inspect.Type, path: tuple[Step, ...], seen: set[object]) -> Iterator[tuple[Step, ...]]:
    match kind:
        case inspect.Metadata():
            yield from _find(kind.type, path, seen)
        case inspect.UnionType():
            for each in kind.types:
                yield from _find(each, path, seen)
        case inspect.StructType():
            tag = {} if kind.tag_field is None else {kind.tag_field: kind.tag}
            for field in kind.fields:
                # Sidecars have the fields of the app's container, for example.
                owner = next(
                    cls
                    for cls in reversed(kind.cls.__mro__)
                    if field.name in get_annotations(cls, format=Format.FORWARDREF)
                )
                if (owner, field.name) not in seen:
                    seen.add((owner, field.name))
                    yield from _find(field.type, (*path, (field.encode_name, kind, tag)), seen)
        case inspect.CollectionType() | inspect.DictType() if kind.max_length is None:
            name, _, tag = path[-1]
            path = (*path[:-1], (name, kind, tag))
            yield path
            if isinstance(kind, inspect.CollectionType):
                yield from _find(kind.item_type, path, seen)


FIELDS = {
    ".".join((noun, *(name for name, _, _ in path))): path
    for noun, kind in KINDS.items()
    for path in _find(inspect.type_info(kind), (), set())
}
"""All lists and maps without a greatest length, such as ``app.routes.allow_from``."""
NEVER_LONG = frozenset({"app.ulimits", "app.update_strategy.steps"})
"""Fields with few possible items, so that a long one is refused."""


def make_body(field: str, count: int) -> dict[str, Any]:
    """A body with `count` items in `field`. Raises KeyError for a new field that has no texts: add it to ITEMS."""
    noun, *_, name = field.split(".")
    *parents, (_, kind, tag) = FIELDS[field]
    inner = kind.value_type if isinstance(kind, inspect.DictType) else kind.item_type  # type: ignore[attr-defined]
    is_text = any(isinstance(each, inspect.StrType) for each in getattr(inner, "types", (inner,)))
    item = ITEMS.get(field) or ITEMS.get(f"{noun}.{name}") or ITEMS.get(name) or (lambda i: f"t{i}")
    if not is_text and name not in ITEMS and f"{noun}.{name}" not in ITEMS:
        raise KeyError(field)
    items = [item(i) for i in range(count)]
    body = {
        **tag,
        name: {f"{_KEYS.get(name, 'k')}{i}": each for i, each in enumerate(items)}
        if isinstance(kind, inspect.DictType)
        else items,
    }
    if field == "app.virtual_services":
        body["ports"] = [{"container_port": i + 1, "service": f"s{i}"} for i in range(count)]
    for name, kind, tag in reversed(parents):
        body = {**_AROUND.get(name, {}), **body}
        body = {**tag, name: [body] if isinstance(kind, inspect.CollectionType) else body}
    return {**_BASES[noun], **body}
