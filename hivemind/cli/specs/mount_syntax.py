"""Parse Docker's short syntax for mounts, in CLI flags and spec files.

Examples: ``data:/data`` for a volume, ``/srv/data:/data:ro`` for a bind mount, and ``/tmp:size=64m`` for a tmpfs.
Secrets and configs use ``token:/etc/token`` for a file, and ``TOKEN=token`` for an environment variable.
"""

from collections.abc import Mapping, Sequence
from typing import Any

import click

from consensus.model.tmpfs import parse_tmpfs

_VOLUME_FORM = "[NAME:|/HOST/PATH:]PATH[:ro|:shared]"
_TMPFS_FORM = "PATH[:size=SIZE,mode=MODE,uid=N,gid=N,exec]"
_SECRET_OR_CONFIG_FORM = "NAME[:PATH]|VARIABLE=NAME"
_MODES: dict[str, dict[str, bool]] = {"": {}, "rw": {}, "ro": {"read_only": True}, "shared": {"shared": True}}
_TARGET_KEYS = ("target", "dst", "destination")


class _MountOptionType(click.types.StringParamType):
    """The click type of ``--volume``, which converts Docker's ``--mount`` syntax to the short syntax.

    For example, ``type=volume,source=data,target=/data,readonly`` becomes ``data:/data:ro``.
    """

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        parts = dict(part.partition("=")[::2] for part in str(value).split(","))
        if (target := next((parts.pop(name) for name in _TARGET_KEYS if name in parts), None)) is None:
            return value
        if (kind := parts.pop("type", "volume")) == "tmpfs":
            self.fail(f"use --tmpfs {target}", param, ctx)
        source = parts.pop("source", parts.pop("src", ""))
        read_only = {"": True, "true": True, "1": True, "false": False, "0": False}.get(
            parts.pop("readonly", parts.pop("ro", "false"))
        )
        if kind == "volume" and not (source or parts) and read_only is False:
            return target
        if kind not in ("volume", "bind") or parts or not source or read_only is None:
            self.fail(f"expected type=volume|bind,source=SOURCE,target=PATH[,readonly], got {value!r}", param, ctx)
        return f"{source}:{target}:ro" if read_only else f"{source}:{target}"


MOUNT_OPTIONS = (
    click.option(
        "--secret",
        "secrets",
        multiple=True,
        metavar=_SECRET_OR_CONFIG_FORM,
        help="Mount a secret at PATH (default: /run/secrets/NAME), or set it as a variable (repeatable).",
    ),
    click.option(
        "--config",
        "configs",
        multiple=True,
        metavar=_SECRET_OR_CONFIG_FORM,
        help="Mount a config file at PATH (default: /NAME), or set it as a variable (repeatable).",
    ),
    click.option(
        "--volume",
        "-v",
        "--mount",
        "volumes",
        multiple=True,
        type=_MountOptionType(),
        metavar=_VOLUME_FORM,
        help="Mount a named volume, anonymous volume or host path at PATH (repeatable).",
    ),
    click.option(
        "--tmpfs", multiple=True, metavar=_TMPFS_FORM, help="Mount an in-memory directory at PATH (repeatable)."
    ),
)
"""The mount flags of commands that take a spec. `apply_mount_flags` applies their values."""


def parse_mounts(volumes: Sequence[tuple[str, Any]], tmpfs: Sequence[tuple[str, Any]] = ()) -> dict[str, list[Any]]:
    """Parse mounts into the spec fields `volumes`, `anonymous_volumes`, `binds` and `scratch`.

    Empty fields are omitted. Each item of `volumes` and `tmpfs` is a pair: the flag or field to name in error messages,
    and the mount. Mounts that are already in the long syntax pass through unchanged. Raises click.UsageError.
    """
    fields: dict[str, list[Any]] = {}
    for where, item in volumes:
        field, mount = _parse_volume_or_bind_mount(where, item) if isinstance(item, str) else ("volumes", item)
        fields.setdefault(field, []).append(mount)
    if tmpfs:
        fields["scratch"] = [_parse_tmpfs(where, item) if isinstance(item, str) else item for where, item in tmpfs]
    return fields


def apply_mount_flags(
    body: dict[str, Any],
    *,
    volumes: Sequence[str],
    tmpfs: Sequence[str],
    secrets: Sequence[str],
    configs: Sequence[str],
) -> None:
    """Apply the mount flags to the spec `body`. Each kind of mount that they set replaces the existing list."""
    given = parse_mounts([("--volume", text) for text in volumes], [("--tmpfs", text) for text in tmpfs])
    if isinstance(body.get("anonymous_volumes"), list):
        # A new mount replaces an anonymous volume at the same path.
        taken = [mount["mount_path"] for name in ("volumes", "binds", "scratch") for mount in given.get(name, ())]
        body["anonymous_volumes"] = [path for path in body["anonymous_volumes"] if path not in taken]
    body.update(given)
    if secrets:
        body["secrets"] = [_parse_secret_or_config_mount("--secret", text) for text in secrets]
    if configs:
        body["configs"] = [_parse_secret_or_config_mount("--config", text) for text in configs]


def expand_short_mount_syntax(body: dict[str, Any]) -> None:
    """Expand the short syntax of mounts, secrets and configs in the spec `body`, in place."""
    short: Mapping[str, Any] = {name: body[name] for name in ("volumes", "scratch") if isinstance(body.get(name), list)}
    items = {name: [(f"{name}[{i}]", item) for i, item in enumerate(short[name])] for name in short}
    long = parse_mounts(items.get("volumes", []), items.get("scratch", []))
    for name in ("binds", "anonymous_volumes"):
        if name in long and isinstance(body.get(name), list):
            long[name] = [*body[name], *long[name]]
    body.update({name: [] for name in short} | long)
    for name in ("secrets", "configs"):
        if isinstance(data := body.get(name), list):
            body[name] = [
                _parse_secret_or_config_mount(f"{name}[{i}]", item) if isinstance(item, str) else item
                for i, item in enumerate(data)
            ]


def _parse_secret_or_config_mount(where: str, text: str) -> dict[str, Any]:
    variable, equals, source = text.partition("=")
    if equals and variable and source and ":" not in source:
        return {"name": source, "env": variable}
    name, colon, path = text.partition(":")
    if equals or not name or (colon and not path):
        raise click.UsageError(f"{where}: expected {_SECRET_OR_CONFIG_FORM}, got {text!r}")
    return {"name": name, **({"target": path} if path else {})}


def _parse_volume_or_bind_mount(where: str, text: str) -> tuple[str, dict[str, Any] | str]:
    if text.startswith("/") and ":" not in text:
        return "anonymous_volumes", text
    source, _, rest = text.partition(":")
    path, _, mode = rest.partition(":")
    is_bind = source.startswith("/")
    if not source or not path or mode not in _MODES or (is_bind and mode == "shared"):
        raise click.UsageError(f"{where}: expected {_VOLUME_FORM}, got {text!r}")
    if source.startswith((".", "~")):
        raise click.UsageError(f"{where}: expected an absolute path of the nodes, got {source!r}")
    if is_bind:
        return "binds", {"host_path": source, "mount_path": path, **_MODES[mode]}
    return "volumes", {"name": source, "mount_path": path, **_MODES[mode]}


def _parse_tmpfs(where: str, text: str) -> dict[str, Any]:
    refusal = f"{where}: expected {_TMPFS_FORM}, got {text!r}"
    try:
        mount, unknown = parse_tmpfs(text)
    except ValueError:
        raise click.UsageError(refusal) from None
    if unknown:
        raise click.UsageError(refusal)
    return mount
