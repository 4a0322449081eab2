"""Warnings and refusals for compose service keys that Hivemind does not support. Pure."""

from collections.abc import Mapping
from typing import Any

from api.deploy_engine.model.desired_state import DeployNote

_NO_EFFECT = "ignored: it has no effect on containers that run in the background"
_TUNING_IGNORED = "ignored: the node's defaults apply"
IGNORED_KEYS: Mapping[str, str] = {
    "annotations": "ignored: use labels",
    "attach": _NO_EFFECT,
    "blkio_config": _TUNING_IGNORED,
    "cgroup": _TUNING_IGNORED,
    "cgroup_parent": _TUNING_IGNORED,
    "cpu_count": _TUNING_IGNORED,
    "cpu_percent": _TUNING_IGNORED,
    "cpu_period": _TUNING_IGNORED,
    "cpu_quota": _TUNING_IGNORED,
    "cpu_rt_period": _TUNING_IGNORED,
    "cpu_rt_runtime": _TUNING_IGNORED,
    "cpu_shares": _TUNING_IGNORED,
    "develop": _NO_EFFECT,
    "domainname": "ignored: use hostname",
    "isolation": _TUNING_IGNORED,
    "mac_address": _TUNING_IGNORED,
    "mem_swappiness": _TUNING_IGNORED,
    "oom_kill_disable": _TUNING_IGNORED,
    "platform": "ignored: a node with the architecture of the image is chosen",
    "pull_refresh_after": "ignored: use pull_policy",
    "storage_opt": _TUNING_IGNORED,
}
"""Keys that cause a warning, because a service works nearly the same without them."""
REFUSED_KEYS: Mapping[str, str] = {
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


def _make_build_key_note(place: str, image: str | None) -> DeployNote:
    build = "`hivemind stack deploy` and `hivemind image build` build images"
    if image:
        return DeployNote(f"{place}.build", f"ignored: the service gets {image} as it is; {build}")
    return DeployNote(
        f"{place}.build", f"expected `image` beside it, the name of the finished image; {build}", refused=True
    )


def check_unsupported_keys(place: str, service: Mapping[str, Any], known: frozenset[str]) -> list[DeployNote]:
    """Return a warning or refusal for each key of `service` that is not in `known`.

    Extension (`x-`) keys and empty values are skipped.
    """
    notes = []
    for key, value in service.items():
        if key in known or key.startswith("x-") or value in (None, False, [], {}, ""):
            continue
        if key == "build":
            notes.append(_make_build_key_note(place, service.get("image")))
        elif key in IGNORED_KEYS:
            notes.append(DeployNote(f"{place}.{key}", IGNORED_KEYS[key]))
        else:
            notes.append(DeployNote(f"{place}.{key}", REFUSED_KEYS.get(key, "unknown key"), refused=True))
    return notes
