"""Storage classes, which give claims copies on other nodes. Pure.

The cluster stores no classes. A claim names a built-in one, or a StorageClass of the same manifests.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from typing import Any

from api.deploy_engine.notes import Note
from api.deploy_engine.volume_policies import read_request
from consensus.model.volume_group import MOST_COPIES, PolicyRequest

PROVISIONER = "hivemind"
_DEFAULT = "storageclass.kubernetes.io/is-default-class"
_BUILT_IN = {
    "hivemind-pooled": PolicyRequest(pooled=True),
    "hivemind-1-copy": PolicyRequest(copies=1),
    **{f"hivemind-{copies}-copies": PolicyRequest(copies=copies) for copies in range(2, MOST_COPIES + 1)},
}
_MISSPELT = re.compile(r"hivemind.*(cop|pool)")
_EXPECTED = (
    f"expected hivemind-2-copies to hivemind-{MOST_COPIES}-copies, hivemind-1-copy, hivemind-pooled,"
    " or a StorageClass of these manifests"
)


class StorageClasses:
    """The built-in classes and those in `documents`. Problems are added to `notes`."""

    def __init__(self, documents: Iterable[Mapping[str, Any]], notes: list[Note]) -> None:
        self._notes = notes
        self._requests: dict[str, PolicyRequest | None] = dict(_BUILT_IN)
        self._default: str | None = None
        self._unused: list[str] = []
        for document in documents:
            metadata = document["metadata"]
            name, place = metadata["name"], f"StorageClass {metadata['name']}"
            if document.get("provisioner") != PROVISIONER:
                notes.append(Note(place, "ignored: claims without a PersistentVolume get volumes of the cluster"))
                self._requests.setdefault(name, None)
                continue
            self._requests[name] = read_request(document.get("parameters") or {}, f"{place}.parameters", notes)
            self._unused.append(name)
            if str((metadata.get("annotations") or {}).get(_DEFAULT)).lower() == "true":
                self._default = name

    def find_request(self, name: str | None, place: str) -> PolicyRequest | None:
        """Return what the class asks for the claim at `place`; None for the classes of other systems.

        `name` is None for the default class, and "" for none.
        """
        name = self._default if name is None else name
        if name is None:
            return None
        self._unused = [each for each in self._unused if each != name]
        if name not in self._requests and _MISSPELT.match(name):
            self._notes.append(Note(f"{place}.storageClassName", f"{_EXPECTED}, got {name[:70]!r}", refused=True))
        return self._requests.get(name)

    def note_unused(self) -> None:
        """Call this after `find_request` for all claims."""
        message = "ignored: it applies only to claims in the same manifests, and none of these has it"
        self._notes += [Note(f"StorageClass {name}", message) for name in self._unused]
