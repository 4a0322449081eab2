"""The types that the client accepts as specs: mappings, or Structs such as `AppSpec` and `JobSpec`."""

from collections.abc import Mapping
from typing import Any, Protocol


class NamedStruct(Protocol):
    """A msgspec Struct with a name."""

    @property
    def name(self) -> str: ...


Spec = Mapping[str, Any] | NamedStruct


def name_of(spec: Spec) -> str:
    """Return the resource name in `spec`, qualified as in ``shop/web`` if the spec's JSON has a namespace.

    A Struct's JSON omits the namespace `default`, so in that case the client's own namespace applies.
    """
    if isinstance(spec, Mapping):
        name, namespace = spec["name"], spec.get("namespace")
    else:
        name, namespace = spec.name, getattr(spec, "namespace", None)
        namespace = None if namespace == "default" else namespace
    qualified = isinstance(namespace, str) and "/" not in name
    return f"{namespace}/{name}" if qualified else str(name)
