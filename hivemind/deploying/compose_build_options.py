"""Translate the keys under a compose service's `build` to the options and credentials of a build on a node."""

import base64
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

from api.compose_syntax.errors import ComposeError
from consensus.model.architecture import parse_architecture
from consensus.model.sizes_and_durations import memory_bytes
from hivemind.deploying.errors import InvalidInput
from hivemind.deploying.events import DeployWarning, Report
lazy from api.formats.compose.loader.loading import Project

PREBUILD_ADVICE = "build the image elsewhere, push it to a registry, and replace `build` with `image`"
_MAX_KEY_BYTES = 16 * 1024


def reject_unsupported_build_keys(place: str, given: Mapping[str, Any], project: Project) -> None:
    """Raise InvalidInput for build keys that need privileges or the user's machine, or that Compose rejects."""
    if given.get("privileged"):
        raise InvalidInput(f"{place}.privileged: nodes run no privileged build steps; remove it, or {PREBUILD_ADVICE}")
    for entitlement in given.get("entitlements") or ():
        if entitlement != "network.host":
            raise InvalidInput(
                f"{place}.entitlements: nodes do not grant {entitlement}; remove it, or {PREBUILD_ADVICE}"
            )
        if given.get("network") != "host":
            raise InvalidInput(f"{place}.entitlements: nodes grant network.host only to all steps; add `network: host`")
    for i, secret in enumerate(given.get("secrets") or ()):
        if secret["source"] not in project.build_secrets:
            raise InvalidInput(f"{place}.secrets[{i}]: the top-level `secrets` has no {secret['source']!r}")
    for name, _, path in (entry.partition("=") for entry in given.get("ssh") or ()):
        if not path or Path(path).is_socket():
            raise InvalidInput(
                f"{place}.ssh: nodes cannot reach your SSH agent; give a key file as {name}=PATH, or pass the key in"
                " `build.secrets` and mount it with `RUN --mount=type=secret`"
            )


def list_ignored_key_warnings(place: str, given: Mapping[str, Any]) -> Iterator[str]:
    """Yield a warning for each build key that has no effect.

    The Compose specification allows builders to ignore unsupported cache types.
    """
    if "dockerfile" in given and "dockerfile_inline" in given:
        yield f"{place}.dockerfile: ignored beside dockerfile_inline; docker compose refuses both together"
    for entry in given.get("cache_from") or ():
        if not _find_cache_image(entry):
            yield (
                f"{place}.cache_from: type={_parse_build_cache_entry(entry).get('type', '')} is ignored: nodes read"
                " only images"
            )
    if any(_parse_build_cache_entry(entry).get("type") != "inline" for entry in given.get("cache_to") or ()):
        yield f"{place}.cache_to: ignored: the node that builds keeps its cache"
    if given.get("isolation", "default") not in ("default", ""):
        yield f"{place}.isolation: ignored: it is for Windows containers"
    for key in ("provenance", "sbom"):
        if str(given.get(key, "false")).lower() != "false":
            yield f"{place}.{key}: ignored: the image gets no attestation"
    if any(secret.keys() & {"uid", "gid", "mode"} for secret in given.get("secrets") or ()):
        yield f"{place}.secrets: uid, gid and mode are ignored, as under docker compose; set them in `RUN --mount`"


def parse_build_options(place: str, service: Mapping[str, Any], report: Report) -> dict[str, Any]:
    """Convert a service's `build` to the fields of `runtime.engine.image_build.BuildOptions`.

    Raises InvalidInput.
    """
    given = service["build"]
    platforms = _choose_platforms(place, given.get("platforms") or [], service.get("platform"))
    if len(platforms) > 1:
        report(DeployWarning(f"{place}.platforms: only the one that most nodes have is built"))
    network = given.get("network") or "default"
    if network not in ("default", "host", "none"):
        raise InvalidInput(f"{place}.network: expected default, host or none, as under docker compose, got {network}")
    args = {key: value for key, value in (given.get("args") or {}).items() if value is not None}
    if any(_parse_build_cache_entry(entry).get("type") == "inline" for entry in given.get("cache_to") or ()):
        args["BUILDKIT_INLINE_CACHE"] = "1"
    size = given.get("shm_size")
    options = {
        "args": args,
        "target": given.get("target"),
        "labels": {key: value or "" for key, value in (given.get("labels") or {}).items()},
        "cache_from": list(filter(None, map(_find_cache_image, given.get("cache_from") or ()))),
        "no_cache": given.get("no_cache"),
        "no_cache_filter": given.get("no_cache_filter"),
        "pull": given.get("pull"),
        "platform": platforms[0] if len(platforms) == 1 else None,
        "platforms": platforms if len(platforms) > 1 else None,
        "shm_size": memory_bytes(str(size)) if size else None,
        "network": None if network == "default" else network,
        "extra_hosts": [entry.replace("=", ":", 1) for entry in given.get("extra_hosts") or []],
        "ulimits": given.get("ulimits"),
    }
    return {key: value for key, value in options.items() if value}


def _choose_platforms(place: str, listed: list[str], own: str | None) -> list[str]:
    """Return the platforms to build. If the service sets its own `platform`, only that one is needed."""
    if not own or len(listed) == 1:
        return listed
    if listed and parse_architecture(own) not in map(parse_architecture, listed):
        raise InvalidInput(f"{place}.platforms: expected the service's platform {own} among {', '.join(listed)}")
    return [own]


def _parse_build_cache_entry(entry: str) -> dict[str, str]:
    if "=" not in entry:
        return {"type": "registry", "ref": entry}
    return {key.strip(): value for key, _, value in (field.partition("=") for field in entry.split(","))}


def _find_cache_image(entry: str) -> str:
    fields = _parse_build_cache_entry(entry)
    return fields.get("ref", "") if fields.get("type") == "registry" else ""


def read_build_credentials(place: str, given: Mapping[str, Any], project: Project, report: Report) -> dict[str, Any]:
    """Read a build's secrets and SSH keys, as JSON for `runtime.engine.image_build.BuildCredentials`.

    The result is empty if there are none. Raises InvalidInput.
    """
    secrets, keys = {}, dict[str, list[str]]()
    for secret in given.get("secrets") or ():
        name = secret["source"]
        try:
            value = project.build_secrets[name]()
        except ComposeError as error:
            raise InvalidInput(str(error)) from None
        if value is None:
            report(DeployWarning(f"secrets.{name}.environment: the variable is not set, so the build secret is empty"))
        secrets[secret.get("target") or name] = base64.b64encode(value or b"").decode()
    for name, _, path in (entry.partition("=") for entry in given.get("ssh") or ()):
        try:
            with Path(path).open("rb") as file:
                keys.setdefault(name, []).append(base64.b64encode(file.read(_MAX_KEY_BYTES)).decode())
        except OSError as error:
            raise InvalidInput(f"{place}.ssh: {path}: {error.strerror}") from None
    return {"secrets": secrets, "ssh_keys": keys} if secrets or keys else {}
