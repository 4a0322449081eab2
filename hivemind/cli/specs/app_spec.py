"""Build the body of ``POST /deploy`` from a spec file and the flags of ``app deploy``."""

from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

import click
lazy import msgspec

from hivemind.cli.inputs.spec_file import coerce_quoted_scalars, read_body
from hivemind.cli.specs.container_options import make_fields_replaced_by_flags, make_mapping_entries_from_flags
from hivemind.cli.specs.env_options import apply_env_flags
from hivemind.cli.specs.mount_syntax import apply_mount_flags
from hivemind.cli.specs.route_syntax import apply_domain_flags
from hivemind.cli.specs.short_syntax import expand_short_forms, parse_key_value, parse_ports, restart
lazy from consensus.model.app_spec import AppSpec
lazy from consensus.model.image_update import expand_image_updates_shorthand

_PASSTHROUGH_FIELDS = (
    "name", "image", "resolve_image", "mode", "replicas", "service", "node_affinity", "service_affinity",
    "priority_class", "spread", "rebalance", "reschedule_after", "keep_lost", "stop_signal", "stop_grace_period",
    "drain_timeout", "database", "without_copy",
)  # fmt: skip


def make_deploy_body(
    file: Path | None,
    *,
    base: Mapping[str, Any] | None = None,
    ports: Sequence[str],
    domains: Sequence[str],
    env: Sequence[str],
    env_files: Sequence[Path],
    env_rm: Sequence[str],
    label: Sequence[str],
    volumes: Sequence[str],
    tmpfs: Sequence[str],
    secrets: Sequence[str],
    configs: Sequence[str],
    depends_on: Sequence[str],
    toleration: Sequence[str],
    args: Sequence[str],
    **options: Any,
) -> dict[str, Any]:
    """Return an app spec: the content of `file`, or else `base`, with the flags applied on top.

    Raises click.UsageError for malformed flags, and if the name or the image is missing.
    """
    body = dict(base or {}) if file is None else _read_and_normalize_app_spec(file)
    copy_options_to_spec(body, options, _PASSTHROUGH_FIELDS)
    if options["database"] == "off":
        del body["database"]
        if options["without_copy"] is None:
            body.pop("without_copy", None)
    merge_into_field(body, "resources", pick_given_options(options, ("cpu", "memory", "cpu_limit", "memory_limit")))
    target = make_health_probe(options["health_command"], options["health_http"], options["health_tcp"])
    if options["no_health_check"]:
        target = {"disable": True}
    if target is not None:
        # A health check has one probe, so a new one replaces the old one.
        before = {name: value for name, value in get_mapping_field(body, "health_check").items() if name not in PROBES}
        body["health_check"] = {**before, **target}
    merge_into_field(
        body,
        "health_check",
        pick_given_options(options, ("interval", "timeout", "retries", "start_period"), prefix="health_"),
    )
    _apply_scaling_flags(body, options["autoscale"], options["min_available"])
    if options["image_updates"] is not None:
        _apply_image_updates_flag(body, options["image_updates"])
    if options["restart"] is not None:
        merge_into_field(body, "restart", restart("--restart", options["restart"]))
    if env or env_files or env_rm:
        body["env"] = apply_env_flags(get_mapping_field(body, "env"), env, env_files, env_rm)
    merge_into_field(body, "labels", dict(parse_key_value("--label", text) for text in label))
    for key, items in (
        ("ports", [port for text in ports for port in parse_ports("--port", text)]),
        ("depends_on", [_parse_dependency(t) for t in depends_on]),
        ("tolerations", [_parse_toleration(t) for t in toleration]),
    ):
        if items:
            body[key] = items
    apply_domain_flags(body, domains)
    apply_mount_flags(body, volumes=volumes, tmpfs=tmpfs, secrets=secrets, configs=configs)
    apply_container_flags(body, options)
    if args:
        body["args"] = list(args)
    for required in ("name", "image"):
        if not body.get(required):
            raise click.UsageError(f"--{required} is required (or `{required}` in the file)")
    return body


def read_named_app_spec(file: Path, name: str) -> dict[str, Any]:
    """Read the app spec in `file`, using `name` if the file has no name. Raises click.UsageError."""
    return {"name": name, **_read_and_normalize_app_spec(file)}


def drop_defaults(spec: Mapping[str, Any]) -> dict[str, Any]:
    """Return `spec` without the fields that equal their defaults. An invalid spec is returned unchanged."""
    try:
        return dict(msgspec.to_builtins(msgspec.convert(spec, AppSpec)))
    except msgspec.ValidationError:
        return dict(spec)


def _read_and_normalize_app_spec(file: Path) -> dict[str, Any]:
    """Read the app spec in `file` and convert it to the API's format. Raises click.UsageError."""
    return coerce_quoted_scalars(expand_short_forms(_extract_spec_from_app_info(_read_raw_app_spec(file))), AppSpec)


def _read_raw_app_spec(file: Path) -> dict[str, Any]:
    """Return the mapping in `file`. Raises click.UsageError if it is a compose file or a Kubernetes manifest."""
    body = read_body(file)
    for key, kind, command in (("services", "a compose file", "stack deploy"), ("apiVersion", "a manifest", "apply")):
        if key in body and "image" not in body:
            raise click.UsageError(f"{file} is {kind}: use `hivemind {command} -f {file}`")
    return body


def apply_container_flags(body: dict[str, Any], options: Mapping[str, Any]) -> None:
    """Apply the flags in `CONTAINER_OPTIONS` to the spec `body`, in place."""
    body |= make_fields_replaced_by_flags(options)
    for field, values in make_mapping_entries_from_flags(options).items():
        merge_into_field(body, field, values)


def _extract_spec_from_app_info(body: dict[str, Any]) -> dict[str, Any]:
    """Extract the spec if `body` is the output of ``app info``. Otherwise return `body` unchanged."""
    if "running_replicas" not in body:
        return body
    spec = {name: body[name] for name in AppSpec.__struct_fields__ if name in body}
    if spec.get("service") == spec.get("name"):
        # The service has its default name, which a spec omits.
        del spec["service"]
    if spec.get("mode") == "global":
        spec.pop("replicas", None)
    return {name: _drop_nulls(value) for name, value in spec.items() if value is not None}


def _drop_nulls(value: Any) -> Any:
    """Recursively remove the null fields of `value`, since null means unset."""
    match value:
        case dict():
            return {name: _drop_nulls(item) for name, item in value.items() if item is not None}
        case list():
            return [_drop_nulls(item) for item in value]
    return value


def copy_options_to_spec(body: dict[str, Any], options: Mapping[str, Any], names: Sequence[str]) -> None:
    """Copy the options listed in `names` to the same fields of the spec `body`, skipping those not given."""
    body |= pick_given_options(options, names)
    if options["image"] is not None:
        # The tag may point to a new image, so it must be resolved again.
        for name in ("image_digest", "image_architectures"):
            body.pop(name, None)


def pick_given_options(options: Mapping[str, Any], names: Sequence[str], *, prefix: str = "") -> dict[str, Any]:
    """Map each of `names` to the value of the option `prefix` + name, skipping options that were not given."""
    return {name: options[prefix + name] for name in names if options[prefix + name] is not None}


PROBES = ("command", "http", "tcp", "disable")


def make_health_probe(command: str | None, http: str | None, tcp: int | None) -> dict[str, Any] | None:
    """Build the probe of a `health_check` from the command, HTTP or TCP flag. Return None if none is set."""
    if command is not None:
        return {"command": command}
    if http is not None:
        port, slash, path = http.partition("/")
        if not slash or (port and not port.isdecimal()):
            raise click.UsageError(f"--health-http: expected PORT/PATH or /PATH, got {http!r}")
        return {"http": {"path": f"/{path}", **({"port": int(port)} if port else {})}}
    return None if tcp is None else {"tcp": {"port": tcp}}


def _apply_image_updates_flag(body: dict[str, Any], text: str) -> None:
    fields = expand_image_updates_shorthand(text)
    body["image_updates"] = get_mapping_field(body, "image_updates") | fields if isinstance(fields, dict) else None


def _apply_scaling_flags(body: dict[str, Any], autoscale: str | None, min_available: str | None) -> None:
    if autoscale == "off":
        body["autoscale"] = None
    elif autoscale is not None:
        merge_into_field(body, "autoscale", _parse_autoscale(autoscale))
    if min_available is not None:
        body["min_available"] = int(min_available) if min_available.isdecimal() else min_available


def _parse_autoscale(text: str) -> dict[str, int]:
    bounds, _, percent = text.partition("@")
    low, _, high = bounds.partition("-")
    if not all(number.isdecimal() for number in (low, high, percent)):
        raise click.UsageError(f"--autoscale: expected MIN-MAX@PERCENT, such as 2-10@60, or off, got {text!r}")
    return {"min": int(low), "max": int(high), "cpu_target": int(percent)}


def _parse_dependency(text: str) -> dict[str, str]:
    app, _, condition = text.partition(":")
    return {"app": app, "condition": condition or "healthy"}


def _parse_toleration(text: str) -> dict[str, str]:
    """Parse ``KEY[=VALUE][:EFFECT]``, as in ``node taint``.

    Without a value, any value of the taint is tolerated.
    """
    name, colon, effect = text.partition(":")
    key, equals, value = name.partition("=")
    if not key or (colon and not effect):
        raise click.UsageError(f"--toleration: expected KEY[=VALUE][:EFFECT], got {text!r}")
    how = {"operator": "Equal", "value": value} if equals else {"operator": "Exists"}
    return {"key": key, **how, **({"effect": effect} if effect else {})}


def merge_into_field(body: dict[str, Any], key: str, values: dict[str, Any]) -> None:
    """Merge `values` into the mapping `body[key]`. Raises click.UsageError if that is not a mapping."""
    if values:
        body[key] = {**get_mapping_field(body, key), **values}


def get_mapping_field(body: Mapping[str, Any], key: str) -> dict[str, Any]:
    """Return `body[key]`, by default an empty mapping. Raises click.UsageError if it is not a mapping."""
    value = body.get(key) or {}
    if not isinstance(value, dict):
        raise click.UsageError(f"{key}: expected a mapping in the file, got {value!r:.60}")
    return value
