"""Kubernetes storage classes, which select how a claim's volume is replicated to other nodes. Pure.

The cluster does not store classes. A claim names either a built-in class, or a StorageClass in the same manifests.
"""

import re
from collections.abc import Iterable, Mapping
from typing import Any

from api.deploy_engine.model.desired_state import DeployNote
from api.deploy_engine.plan.volume_policies import parse_volume_policy
from consensus.model.volume_group import MAX_COPIES, PolicyRequest

PROVISIONER = "hivemind"
_DEFAULT = "storageclass.kubernetes.io/is-default-class"
_BUILT_IN = {
    "hivemind-pooled": PolicyRequest(pooled=True),
    "hivemind-1-copy": PolicyRequest(copies=1),
    **{f"hivemind-{copies}-copies": PolicyRequest(copies=copies) for copies in range(2, MAX_COPIES + 1)},
}
_MISSPELT = re.compile(r"hivemind.*(cop|pool)")
_EXPECTED = (
    f"expected hivemind-2-copies to hivemind-{MAX_COPIES}-copies, hivemind-1-copy, hivemind-pooled,"
    " or a StorageClass of these manifests"
)


class StorageClasses:
    """The built-in storage classes plus those defined in `documents`. Problems are appended to `notes`."""

    def __init__(self, documents: Iterable[Mapping[str, Any]], notes: list[DeployNote]) -> None:
        self._notes = notes
        self._requests: dict[str, PolicyRequest | None] = dict(_BUILT_IN)
        self._default: str | None = None
        self._unused: list[str] = []
        for document in documents:
            metadata = document["metadata"]
            name, place = metadata["name"], f"StorageClass {metadata['name']}"
            if document.get("provisioner") != PROVISIONER:
                notes.append(DeployNote(place, "ignored: claims without a PersistentVolume get volumes of the cluster"))
                self._requests.setdefault(name, None)
                continue
            self._requests[name] = parse_volume_policy(document.get("parameters") or {}, f"{place}.parameters", notes)
            self._unused.append(name)
            if str((metadata.get("annotations") or {}).get(_DEFAULT)).lower() == "true":
                self._default = name

    def find_volume_policy(self, name: str | None, place: str) -> PolicyRequest | None:
        """Return the volume policy that class `name` requests for the claim at `place`.

        Returns None for another provisioner's class. A `name` of None means the default class, and "" means no class.
        """
        name = self._default if name is None else name
        if name is None:
            return None
        self._unused = [each for each in self._unused if each != name]
        if name not in self._requests and _MISSPELT.match(name):
            self._notes.append(DeployNote(f"{place}.storageClassName", f"{_EXPECTED}, got {name[:70]!r}", refused=True))
        return self._requests.get(name)

    def warn_about_unused(self) -> None:
        """Warn about the classes that no claim uses. Call this after `find_volume_policy` has run for all claims."""
        message = "ignored: it applies only to claims in the same manifests, and none of these has it"
        self._notes += [DeployNote(f"StorageClass {name}", message) for name in self._unused]
