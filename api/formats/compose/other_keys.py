"""Warnings and refusals for compose service keys that Hivemind does not support. Pure."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from api.deploy_engine.notes import Note

_NO_EFFECT = "ignored: it has no effect on containers that run in the background"
_TUNING = "ignored: the node's defaults apply"
IGNORED: Mapping[str, str] = {
    "annotations": "ignored: use labels",
    "attach": _NO_EFFECT,
    "blkio_config": _TUNING,
    "cgroup": _TUNING,
    "cgroup_parent": _TUNING,
    "cpu_count": _TUNING,
    "cpu_percent": _TUNING,
    "cpu_period": _TUNING,
    "cpu_quota": _TUNING,
    "cpu_rt_period": _TUNING,
    "cpu_rt_runtime": _TUNING,
    "cpu_shares": _TUNING,
    "develop": _NO_EFFECT,
    "domainname": "ignored: use hostname",
    "isolation": _TUNING,
    "mac_address": _TUNING,
    "mem_swappiness": _TUNING,
    "oom_kill_disable": _TUNING,
    "platform": "ignored: a node with the architecture of the image is chosen",
    "pull_refresh_after": "ignored: use pull_policy",
    "storage_opt": _TUNING,
}
"""Keys that cause a warning, because a service works nearly the same without them."""
REFUSED: Mapping[str, str] = {
    "credential_spec": "not supported: it is for Windows containers",
    "device_cgroup_rules": "not supported: list the devices in `devices`",
    "external_links": "not supported: put both services into a network with `external: true`",
    "label_file": "not supported: write the labels in `labels`",
    "models": "not supported",
    "provider": "not supported",
    "runtime": "not supported: containers run in the engine's default runtime; `gpus` gives them GPUs",
    "use_api_socket": "not supported: mount /var/run/docker.sock",
    "userns_mode": "not supported",
    "uts": "not supported",
    "volumes_from": "expected services with named volumes or paths, and no anonymous ones: name the volumes",
}
"""Keys that make the deploy fail, because a service may not work without them."""


def _note_on_build(place: str, image: str | None) -> Note:
    build = "`hivemind stack deploy` and `hivemind image build` build images"
    if image:
        return Note(f"{place}.build", f"ignored: the service gets {image} as it is; {build}")
    return Note(f"{place}.build", f"expected `image` beside it, the name of the finished image; {build}", refused=True)


def check_keys(place: str, service: Mapping[str, Any], known: frozenset[str]) -> list[Note]:
    """Return a warning or refusal for each key of `service` that is not in `known`.

    Extension (`x-`) keys and empty values are skipped.
    """
    notes = []
    for key, value in service.items():
        if key in known or key.startswith("x-") or value in (None, False, [], {}, ""):
            continue
        if key == "build":
            notes.append(_note_on_build(place, service.get("image")))
        elif key in IGNORED:
            notes.append(Note(f"{place}.{key}", IGNORED[key]))
        else:
            notes.append(Note(f"{place}.{key}", REFUSED.get(key, "unknown key"), refused=True))
    return notes
