"""Listing and validation of the secrets and config files that a container mounts."""

from collections.abc import Collection, Iterator, Mapping
from itertools import pairwise
from posixpath import normpath

from consensus.model.container_settings import ContainerSettings
from consensus.model.mounts import DataKind, DataMount, normalize_path

SIGNALS = frozenset(
    f"SIG{name}"
    for names in (
        "HUP INT QUIT ILL TRAP ABRT IOT BUS FPE KILL USR1 SEGV USR2 PIPE ALRM TERM STKFLT CHLD CLD CONT STOP TSTP",
        "TTIN TTOU URG XCPU XFSZ VTALRM PROF WINCH IO POLL PWR SYS RTMIN RTMAX",
    )
    for name in names.split()
)
"""The Linux signal names. The `signal` module is not used, because this code may run on Windows."""


def list_secret_and_config_mounts(settings: ContainerSettings) -> Iterator[tuple[DataKind, DataMount]]:
    """Yield (kind, mount) for each secret and config file of the container."""
    for secret in settings.secrets:
        yield "secret", secret
    for config in settings.configs:
        yield "config", config


def data_mount_problems(
    settings: ContainerSettings, variables: Collection[str], mount_paths: Collection[str]
) -> Iterator[tuple[str, str]]:
    """Yield the errors in a container's secret and config mounts, as (field, message).

    `variables` and `mount_paths` are the names in the container's `env` and the paths of its volumes.
    """
    taken = dict.fromkeys((*variables, *settings.env_fields), "env")
    paths = dict.fromkeys(mount_paths, "a volume")
    files: dict[str, str] = {}
    for kind, mounts in (("secret", settings.secrets), ("config", settings.configs)):
        for i, mount in enumerate(mounts):
            field = f"{kind}s[{i}]"
            yield from ((f"{field}.{name}", text) for name, text in _single_mount_problems(mount))
            if mount.env is not None:
                if mount.env in taken:
                    yield f"{field}.env", f"{mount.env} is set by {taken[mount.env]}, too"
                taken[mount.env] = field
                continue
            path = mount.path("secret" if kind == "secret" else "config")
            if path.endswith("/") or normpath(path) != path or "\0" in path:
                yield f"{field}.target", f"expected the path of a file, without . and .., got {mount.target!r}"
                continue
            if path in paths:
                yield f"{field}.target", f"{path} is the path of {paths[path]}, too"
            paths[path] = files[path] = field
    for i, directory in enumerate(settings.data_directories):
        for j, name in enumerate(directory.empty):
            field, path = f"data_directories[{i}].empty[{j}]", f"{normalize_path(directory.mount_path)}/{name}"
            # Represent a directory by a dummy file inside it, so that a file at or above its path conflicts.
            files.setdefault(f"{path}." if name.endswith("/") else path, field)
    yield from _nested_file_problems(files)


def _nested_file_problems(fields: Mapping[str, str]) -> Iterator[tuple[str, str]]:
    """Yield an error for each file whose path is below another file.

    `fields` maps each path to the field that defines it. The error is reported at the later field.
    """
    position = {path: i for i, path in enumerate(fields)}
    for pair in pairwise(sorted(fields, key=lambda path: f"{path}/")):
        if pair[1].startswith(f"{pair[0]}/"):
            other, path = sorted(pair, key=position.__getitem__)
            field = fields[path] if fields[path].startswith("data_directories") else f"{fields[path]}.target"
            yield field, f"{path} and {other}, the path of {fields[other]}, cannot both be files"


def _single_mount_problems(mount: DataMount) -> Iterator[tuple[str, str]]:
    if mount.pinned:
        yield "pinned", "expected none: only the cluster sets it; use version"
    if mount.skipped and not (mount.version and mount.version < mount.skipped < 2**63):
        yield "skipped", f"expected none, or a later version than `version`, got {mount.skipped}"
    if mount.on_change == "signal" and mount.signal not in SIGNALS:
        yield "signal", f"expected the name of a signal such as SIGHUP, got {mount.signal!r}"
    if mount.env is None:
        return
    if not mount.env or "=" in mount.env or "\0" in mount.env:
        yield "env", f"expected a variable name without '=', got {mount.env!r}"
    if mount.target is not None:
        yield "target", "expected none with env: a variable has no file"
    if mount.writable:
        yield "writable", "expected false with env: a variable has no file"
    if mount.follows:
        yield (
            "on_change",
            f"expected roll or none with env, got {mount.on_change}: a running container keeps its variables",
        )
