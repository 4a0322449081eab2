"""Normalises a compose file by expanding its short syntax and converting values to their types.

The result has the shape of ``docker compose config --format json``. Keys that begin with ``x-`` are dropped, except
`x-hivemind` in services, in volumes and at the top level. Other unknown keys are errors.

A string that refers to a secret variable is converted later, by `convert_field_after_substitution`. Until then, a
number, size or boolean stays a string, and a port, mount or device keeps its short syntax in the field `short`.
"""

import difflib
import re
from collections.abc import Callable, Iterable, Mapping
from pathlib import Path
from typing import Any

from api.compose_syntax.errors import ComposeError
from api.formats.compose.loader.built_images import is_folder, is_remote_context
from api.formats.compose.loader.mount_syntax import expand_short_mount, resolve_path
from api.formats.compose.loader.ports import expand_ports
from api.formats.compose.loader.secret_references import has_secret_reference
from api.formats.compose.loader.value_parsers import (
    parse_boolean,
    parse_command,
    parse_integer,
    parse_key_value_pairs,
    parse_labels,
    parse_list,
    parse_mapping,
    parse_number,
    parse_optional_text,
    parse_size,
    parse_string_list,
    parse_string_or_list,
    parse_text,
)
from api.formats.compose.loader.yaml_parsing import OverrideTag, ResetTag
from consensus.model.secret_references import REFERENCE

Converter = Callable[[Any, str, Path], Any]
"""A converter. It takes a value, the value's location for error messages, and the folder of its file."""
_SHORT = "short"
_NO_FOLDER = Path("/")


def normalise_compose_document(document: Mapping[str, Any], folder: Path) -> dict[str, Any]:
    """Return `document` in long syntax only, with relative paths resolved against `folder`. Raises ComposeError."""
    return _convert_fields(document, "", folder, _PROJECT)


def convert_field_after_substitution(section: str, name: str | int, key: str | int, value: Any) -> Any:
    """Convert a field whose conversion was deferred until its secret values were substituted.

    Raises ComposeError.
    """
    place = f"{section}.{name}.{key}"
    if section != "services":
        return _FLAG(value, place, _NO_FOLDER) if key in ("external", "internal") else value
    # Secret and config mounts contain only strings, plus extra fields that the loader added.
    if key in ("secrets", "configs") or str(key).startswith("x-"):
        return value
    if key in ("ports", "volumes", "devices") and isinstance(value, list):
        value = [item.get(_SHORT, item) if isinstance(item, dict) else item for item in value]
        for i, item in enumerate(value if key == "volumes" else ()):
            if _is_relative_bind_mount(item):
                raise ComposeError(
                    f"{place}[{i}]: a secret variable cannot name a path of the project, whose files are read without"
                    " its value: set it with --no-secret"
                )
    return _SERVICE({key: value}, f"{section}.{name}", _NO_FOLDER).get(key)


def _is_relative_bind_mount(mount: Any) -> bool:
    if isinstance(mount, dict):
        return mount.get("type") == "bind" and not str(mount.get("source")).startswith(("/", "$("))
    return isinstance(mount, str) and mount.startswith((".", "~"))


def _make_scalar_converter(convert: Callable[[Any, str], Any]) -> Converter:
    return lambda value, place, folder: convert(value, place)


def _make_reference_aware_converter(convert: Callable[[Any, str], Any]) -> Converter:
    """Build a converter for a number, size or boolean.

    It leaves strings with a secret reference, and already converted values, unchanged.
    """
    return lambda value, place, folder: (
        value if isinstance(value, int | float) or has_secret_reference(value) else convert(value, place)
    )


def _convert_fields(value: Any, place: str, folder: Path, known: Mapping[str, Converter]) -> dict[str, Any]:
    given = parse_mapping(value, place or "the file")
    result: dict[str, Any] = {}
    for name, item in given.items():
        where = f"{place}.{name}" if place else name
        if name.startswith("x-") and name not in known:
            continue
        if name not in known:
            raise ComposeError(f"{where}: unknown key{_suggest_similar_key(name, known)}")
        if isinstance(item, ResetTag):
            result[name] = item
        elif isinstance(item, OverrideTag):
            result[name] = OverrideTag(known[name](item.value, where, folder))
        elif item is not None or name in _NULLABLE:
            result[name] = known[name](item, where, folder)
    return result


def _suggest_similar_key(name: str, known: Iterable[str]) -> str:
    close = difflib.get_close_matches(name, known, n=1)
    return f"; did you mean {close[0]!r}?" if close else ""


def _make_object_converter(**known: Converter) -> Converter:
    return lambda value, place, folder: _convert_fields(value, place, folder, known)


def _make_map_converter(convert: Converter) -> Converter:
    """Build a converter for a mapping from names to values of one kind. A name may have no value."""

    def converted(value: Any, place: str, folder: Path) -> dict[str, Any]:
        result = {}
        for name, item in parse_mapping(value, place).items():
            if not name.startswith("x-"):
                result[name] = item if isinstance(item, ResetTag) else convert(item, f"{place}.{name}", folder)
        return result

    return converted


def _make_list_converter(convert: Converter) -> Converter:
    return lambda value, place, folder: [
        convert(item, f"{place}[{i}]", folder) for i, item in enumerate(parse_list(value, place))
    ]


def _allow_string_shorthand(field: str, long: Converter, *, is_required: bool = True) -> Converter:
    """Build a converter for an object that may also be written as a string, which then sets `field`."""

    def converted(value: Any, place: str, folder: Path) -> Any:
        found = long({field: value} if isinstance(value, str) else value, place, folder)
        if is_required and found.get(field) in (None, []):
            raise ComposeError(f"{place}.{field}: required, but missing")
        return found

    return converted


def _convert_label_files(value: Any, place: str, folder: Path) -> list[str]:
    return [resolve_path(path, folder) for path in parse_string_or_list(value, place)]


def _convert_path(value: Any, place: str, folder: Path) -> str:
    return resolve_path(parse_text(value, place), folder)


def _convert_build_context(value: Any, place: str, folder: Path) -> str:
    """Convert a build context: resolve a directory, and leave a repository URL unchanged."""
    context = parse_text(value, place)
    return context if is_remote_context(context) else resolve_path(context, folder)


def _convert_named_contexts(value: Any, place: str, folder: Path) -> dict[str, Any]:
    return {
        name: resolve_path(item, folder) if isinstance(item, str) and is_folder(item) else item
        for name, item in parse_key_value_pairs(value, place).items()
    }


def _convert_build_ssh_entries(value: Any, place: str, folder: Path) -> list[str]:
    """Convert `ssh` entries to ``ID=PATH``, or to a bare ID for the user's SSH agent."""
    return [
        f"{name}={resolve_path(path, folder)}" if path else name
        for name, path in parse_key_value_pairs(value, place).items()
        if not isinstance(path, ResetTag)
    ]


def _accept_anything(value: Any, place: str, folder: Path) -> Any:
    """Return `value` unchanged, for keys that are accepted without validation here."""
    return value


def _convert_ports(value: Any, place: str, folder: Path) -> list[dict[str, Any]]:
    ports: list[dict[str, Any]] = []
    for i, item in enumerate(parse_list(value, place)):
        where = f"{place}[{i}]"
        if has_secret_reference(item):
            # Record the target, so that the port can still be suggested for a domain.
            target = re.search(r":([0-9]{1,5})(/tcp)?\Z", item)
            ports.append({_SHORT: item, **({"target": int(target[1])} if target else {})})
        elif isinstance(item, str):
            ports += expand_ports(item, where)
        else:
            ports.append({"mode": "ingress", "protocol": "tcp", **_PORT(item, where, folder)})
    return ports


def _convert_mounts(value: Any, place: str, folder: Path) -> list[dict[str, Any]]:
    mounts = []
    for i, item in enumerate(parse_list(value, place)):
        where = f"{place}[{i}]"
        mount = (
            _expand_short_mount_syntax(item, where, folder) if isinstance(item, str) else _VOLUME(item, where, folder)
        )
        if mount.get("type") == "bind" and not isinstance(item, str):
            source = parse_text(mount.get("source"), f"{where}.source")
            mount["source"] = source if REFERENCE.match(source) else resolve_path(source, folder)
        if "target" not in mount:
            raise ComposeError(f"{where}.target: required, but missing")
        mounts.append(mount)
    # As when merging files, the last mount at a path replaces the earlier ones.
    return list({mount["target"]: mount for mount in mounts}.values())


def _expand_short_mount_syntax(short: str, place: str, folder: Path) -> dict[str, Any]:
    """Expand a mount's short syntax, unless its source or mode is a secret reference.

    Only the reference's value shows whether the source is a path or a volume, and what the mode is.
    """
    source, *rest = short.split(":")
    if not (REFERENCE.match(source) or any(map(has_secret_reference, rest[1:]))):
        return expand_short_mount(short, place, folder)
    is_read_only = "ro" in "".join(rest[1:]).split(",")
    return {"type": _SHORT, _SHORT: short, "target": rest[0] if rest else source, "read_only": is_read_only}


def _convert_devices(value: Any, place: str, folder: Path) -> list[dict[str, Any]]:
    devices = []
    for i, item in enumerate(parse_list(value, place)):
        if has_secret_reference(item):
            devices.append({_SHORT: item, "target": item.split(":")[:2][-1]})
        elif isinstance(item, str):
            source, _, rest = item.partition(":")
            target, _, permissions = rest.partition(":")
            devices.append({"source": source, "target": target or source, "permissions": permissions or "rwm"})
        else:
            devices.append(_DEVICE(item, f"{place}[{i}]", folder))
    return devices


def _convert_depends_on(value: Any, place: str, folder: Path) -> dict[str, Any]:
    if isinstance(value, list):
        value = dict.fromkeys(parse_string_list(value, place))
    started = {"condition": "service_started", "required": True}
    return {name: {**started, **item} for name, item in _make_map_converter(_DEPENDENCY)(value, place, folder).items()}


def _convert_extra_hosts(value: Any, place: str, folder: Path) -> list[str]:
    """Convert extra hosts to ``name=address``.

    Only the first colon is a separator, since IPv6 addresses have colons.
    """
    if isinstance(value, list):
        hosts = [item if "=" in item else item.replace(":", "=", 1) for item in parse_string_list(value, place)]
    else:
        hosts = [
            f"{name}={address}"
            for name, addresses in parse_mapping(value, place).items()
            for address in parse_string_or_list(addresses, f"{place}.{name}")
        ]
    return [re.sub(r"=\[(.*)\]\Z", r"=\1", host) for host in hosts]


def _convert_healthcheck_test(value: Any, place: str, folder: Path) -> list[str]:
    return ["CMD-SHELL", value] if isinstance(value, str) else parse_string_list(value, place)


def _convert_ulimit(value: Any, place: str, folder: Path) -> Any:
    return (_INTEGER if isinstance(value, str | int) else _LIMITS)(value, place, folder)


def _convert_env_files(value: Any, place: str, folder: Path) -> list[dict[str, Any]]:
    files = _make_list_converter(_allow_string_shorthand("path", _ENV_FILE))(
        parse_string_or_list(value, place) if isinstance(value, str) else value, place, folder
    )
    return [{"required": True, **file} for file in files]


def _convert_service_networks(value: Any, place: str, folder: Path) -> dict[str, Any]:
    if isinstance(value, list):
        return dict.fromkeys(parse_string_list(value, place))
    return {
        name: None if item is None else _SERVICE_NETWORK(item, f"{place}.{name}", folder)
        for name, item in parse_mapping(value, place).items()
    }


def _make_external_object_converter(**known: Converter) -> Converter:
    """Build a converter for a top-level object that may be `external`.

    It also accepts the legacy syntax, in which `external` is a mapping with the object's name.
    """
    convert = _make_object_converter(name=_TEXT, external=_FLAG, labels=_LABELS, **known)

    def converted(value: Any, place: str, folder: Path) -> Any:
        if isinstance(value, dict) and isinstance(value.get("external"), dict):
            value = {
                **value,
                **_convert_fields(value["external"], f"{place}.external", folder, {"name": _TEXT}),
                "external": "true",
            }
        return convert(value, place, folder)

    return converted


_TEXT, _OPTIONAL = map(_make_scalar_converter, (parse_text, parse_optional_text))
_FLAG, _INTEGER, _NUMBER, _SIZE = map(
    _make_reference_aware_converter, (parse_boolean, parse_integer, parse_number, parse_size)
)
_TEXTS, _ONE_OR_MORE, _PAIRS, _LABELS, _COMMAND = map(
    _make_scalar_converter,
    (parse_string_list, parse_string_or_list, parse_key_value_pairs, parse_labels, parse_command),
)
_PORT = _make_object_converter(
    name=_TEXT, mode=_TEXT, host_ip=_TEXT, target=_INTEGER, published=_TEXT, protocol=_TEXT, app_protocol=_TEXT
)
_VOLUME = _make_object_converter(
    type=_TEXT,
    source=_TEXT,
    target=_TEXT,
    read_only=_FLAG,
    consistency=_TEXT,
    bind=_make_object_converter(propagation=_TEXT, create_host_path=_FLAG, selinux=_TEXT, recursive=_TEXT),
    volume=_make_object_converter(nocopy=_FLAG, subpath=_TEXT, labels=_LABELS),
    tmpfs=_make_object_converter(size=_SIZE, mode=_INTEGER),
    image=_make_object_converter(subpath=_TEXT),
)
_DEVICE = _make_object_converter(source=_TEXT, target=_TEXT, permissions=_TEXT)
_DEPENDENCY = _make_object_converter(condition=_TEXT, restart=_FLAG, required=_FLAG)
_LIMITS = _make_object_converter(soft=_INTEGER, hard=_INTEGER)
_ENV_FILE = _make_object_converter(path=_convert_path, required=_FLAG, format=_TEXT)
_SERVICE_NETWORK = _make_object_converter(
    aliases=_TEXTS,
    interface_name=_TEXT,
    ipv4_address=_TEXT,
    ipv6_address=_TEXT,
    link_local_ips=_TEXTS,
    mac_address=_TEXT,
    driver_opts=_LABELS,
    priority=_INTEGER,
    gw_priority=_INTEGER,
)
_FILE = _make_object_converter(source=_TEXT, target=_TEXT, uid=_TEXT, gid=_TEXT, mode=_TEXT)
_HEALTHCHECK = _make_object_converter(
    test=_convert_healthcheck_test,
    interval=_TEXT,
    timeout=_TEXT,
    start_period=_TEXT,
    start_interval=_TEXT,
    retries=_INTEGER,
    disable=_FLAG,
)
_HOOK = _make_object_converter(command=_COMMAND, user=_TEXT, privileged=_FLAG, working_dir=_TEXT, environment=_PAIRS)
_RESOURCES = _make_object_converter(
    cpus=_NUMBER, memory=_SIZE, pids=_INTEGER, devices=_accept_anything, generic_resources=_accept_anything
)
_UPDATE = _make_object_converter(
    parallelism=_INTEGER, delay=_TEXT, failure_action=_TEXT, monitor=_TEXT, max_failure_ratio=_NUMBER, order=_TEXT
)
_DEPLOY = _make_object_converter(
    mode=_TEXT,
    replicas=_INTEGER,
    labels=_LABELS,
    endpoint_mode=_TEXT,
    resources=_make_object_converter(limits=_RESOURCES, reservations=_RESOURCES),
    restart_policy=_make_object_converter(condition=_TEXT, delay=_TEXT, max_attempts=_INTEGER, window=_TEXT),
    update_config=_UPDATE,
    rollback_config=_UPDATE,
    placement=_make_object_converter(
        constraints=_TEXTS,
        preferences=_make_list_converter(_make_object_converter(spread=_TEXT)),
        max_replicas_per_node=_INTEGER,
    ),
)
_BUILD = _make_object_converter(
    context=_convert_build_context,
    dockerfile=_TEXT,
    dockerfile_inline=_TEXT,
    args=_PAIRS,
    target=_TEXT,
    labels=_LABELS,
    cache_from=_TEXTS,
    cache_to=_TEXTS,
    no_cache=_FLAG,
    no_cache_filter=_ONE_OR_MORE,
    pull=_FLAG,
    network=_TEXT,
    platforms=_TEXTS,
    privileged=_FLAG,
    shm_size=_SIZE,
    tags=_TEXTS,
    extra_hosts=_convert_extra_hosts,
    additional_contexts=_convert_named_contexts,
    isolation=_TEXT,
    entitlements=_TEXTS,
    secrets=_make_list_converter(_allow_string_shorthand("source", _FILE)),
    ssh=_convert_build_ssh_entries,
    ulimits=_make_map_converter(_convert_ulimit),
    provenance=_accept_anything,
    sbom=_accept_anything,
)
_SERVICE = _make_object_converter(
    annotations=_LABELS,
    attach=_FLAG,
    build=_allow_string_shorthand("context", _BUILD, is_required=False),
    blkio_config=_accept_anything,
    cap_add=_TEXTS,
    cap_drop=_TEXTS,
    cgroup=_TEXT,
    cgroup_parent=_TEXT,
    command=_COMMAND,
    configs=_make_list_converter(_allow_string_shorthand("source", _FILE)),
    container_name=_TEXT,
    cpu_count=_INTEGER,
    cpu_percent=_NUMBER,
    cpu_period=_TEXT,
    cpu_quota=_TEXT,
    cpu_rt_period=_TEXT,
    cpu_rt_runtime=_TEXT,
    cpu_shares=_INTEGER,
    cpus=_NUMBER,
    cpuset=_TEXT,
    credential_spec=_accept_anything,
    depends_on=_convert_depends_on,
    deploy=_DEPLOY,
    develop=_accept_anything,
    device_cgroup_rules=_TEXTS,
    devices=_convert_devices,
    dns=_ONE_OR_MORE,
    dns_opt=_TEXTS,
    dns_search=_ONE_OR_MORE,
    domainname=_TEXT,
    entrypoint=_COMMAND,
    env_file=_convert_env_files,
    environment=_PAIRS,
    expose=_TEXTS,
    extends=_allow_string_shorthand("service", _make_object_converter(service=_TEXT, file=_TEXT)),
    external_links=_TEXTS,
    extra_hosts=_convert_extra_hosts,
    gpus=_accept_anything,
    group_add=_TEXTS,
    healthcheck=_HEALTHCHECK,
    hostname=_TEXT,
    image=_TEXT,
    init=_FLAG,
    ipc=_TEXT,
    isolation=_TEXT,
    label_file=_convert_label_files,
    labels=_LABELS,
    links=_TEXTS,
    logging=_make_object_converter(driver=_TEXT, options=_PAIRS),
    mac_address=_TEXT,
    mem_limit=_SIZE,
    mem_reservation=_SIZE,
    mem_swappiness=_INTEGER,
    memswap_limit=_SIZE,
    models=_accept_anything,
    network_mode=_TEXT,
    networks=_convert_service_networks,
    oom_kill_disable=_FLAG,
    oom_score_adj=_INTEGER,
    pid=_TEXT,
    pids_limit=_INTEGER,
    platform=_TEXT,
    ports=_convert_ports,
    post_start=_make_list_converter(_HOOK),
    pre_stop=_make_list_converter(_HOOK),
    privileged=_FLAG,
    profiles=_TEXTS,
    provider=_accept_anything,
    pull_policy=_TEXT,
    pull_refresh_after=_TEXT,
    read_only=_FLAG,
    restart=_TEXT,
    runtime=_TEXT,
    scale=_INTEGER,
    secrets=_make_list_converter(_allow_string_shorthand("source", _FILE)),
    security_opt=_TEXTS,
    shm_size=_SIZE,
    stdin_open=_FLAG,
    stop_grace_period=_TEXT,
    stop_signal=_TEXT,
    storage_opt=_accept_anything,
    sysctls=_PAIRS,
    tmpfs=_ONE_OR_MORE,
    tty=_FLAG,
    ulimits=_make_map_converter(_convert_ulimit),
    use_api_socket=_FLAG,
    user=_TEXT,
    userns_mode=_TEXT,
    uts=_TEXT,
    volumes=_convert_mounts,
    volumes_from=_TEXTS,
    working_dir=_TEXT,
    **{"x-hivemind": _accept_anything},
)
_CONTENT = {"file": _convert_path, "environment": _TEXT, "content": _TEXT, "template_driver": _TEXT}
_VOLUME_SETTINGS = {"x-hivemind": _make_scalar_converter(parse_mapping)}
_NULLABLE = frozenset({"command", "entrypoint"})
_PROJECT: Mapping[str, Converter] = {
    "name": _TEXT,
    "version": _TEXT,
    "include": _make_list_converter(
        _allow_string_shorthand(
            "path", _make_object_converter(path=_ONE_OR_MORE, project_directory=_TEXT, env_file=_ONE_OR_MORE)
        )
    ),
    "services": _make_map_converter(_SERVICE),
    "networks": _make_map_converter(
        _make_external_object_converter(
            driver=_TEXT,
            driver_opts=_LABELS,
            attachable=_FLAG,
            enable_ipv4=_FLAG,
            enable_ipv6=_FLAG,
            internal=_FLAG,
            ipam=_accept_anything,
        )
    ),
    "volumes": _make_map_converter(
        _make_external_object_converter(driver=_TEXT, driver_opts=_LABELS, **_VOLUME_SETTINGS)
    ),
    "secrets": _make_map_converter(_make_external_object_converter(**_CONTENT, driver=_TEXT, driver_opts=_LABELS)),
    "configs": _make_map_converter(_make_external_object_converter(**_CONTENT)),
    "models": _accept_anything,
    **_VOLUME_SETTINGS,
}
