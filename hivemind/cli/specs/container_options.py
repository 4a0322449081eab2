"""CLI flags for container settings, named like those of ``docker run``.

Also expands the short syntax that compose files allow for the same settings.
"""

import shlex
from collections.abc import Mapping, Sequence
from typing import Any

import click


class _CpuCoresType(click.ParamType[float]):
    """The click type for a CPU amount, in cores (``0.5``) or in millicores as in Kubernetes (``500m``)."""

    name = "cores"

    def convert(self, value: Any, parameter: click.Parameter | None, context: click.Context | None) -> float:
        text = str(value)
        try:
            return float(text.removesuffix("m")) / (1000 if text.endswith("m") else 1)
        except ValueError:
            self.fail(f"expected a number of cores such as 0.5 or 500m, got {text!r}", parameter, context)


CORES = _CpuCoresType()
_LIST_FIELDS_BY_FLAG = {
    "group_add": "group_add",
    "cap_add": "cap_add",
    "cap_drop": "cap_drop",
    "security_opt": "security_opt",
    "device": "devices",
    "dns": "dns",
    "dns_search": "dns_search",
    "dns_option": "dns_opt",
}
"""Maps each repeatable flag to the list field of the spec that its values replace."""
_SCALAR_FIELDS_BY_FLAG = {
    "workdir": "working_dir",
    "user": "user",
    "read_only": "read_only",
    "privileged": "privileged",
    "pids_limit": "pids_limit",
    "shm_size": "shm_size",
    "init": "init",
    "hostname": "hostname",
    "pid": "pid",
    "ipc": "ipc",
}
CONTAINER_OPTIONS = (
    click.option("--entrypoint", help='Override the image\'s entrypoint; "" removes it.'),
    click.option("--workdir", "-w", metavar="PATH", help="Working directory in the container."),
    click.option("--user", "-u", metavar="USER[:GROUP]", help="User name or ID to run as."),
    click.option("--group-add", multiple=True, metavar="GROUP", help="Add a supplementary group (repeatable)."),
    click.option("--read-only/--no-read-only", default=None, help="Mount the root file system read-only."),
    click.option("--cap-add", multiple=True, metavar="CAPABILITY", help="Add a Linux capability (repeatable)."),
    click.option("--cap-drop", multiple=True, metavar="CAPABILITY", help="Drop a capability, or ALL (repeatable)."),
    click.option("--privileged/--no-privileged", default=None, help="Give the container full access to its node."),
    click.option(
        "--security-opt",
        multiple=True,
        metavar="OPTION",
        help="Security option, such as no-new-privileges (repeatable).",
    ),
    click.option(
        "--device",
        multiple=True,
        metavar="PATH[:PATH][:rwm]",
        help="Add a host device, by path or by CDI name such as nvidia.com/gpu=0 (repeatable).",
    ),
    click.option("--gpus", metavar="N|all|device=ID,…", help="Reserve GPUs, or share all of the node's; 0 for none."),
    click.option(
        "--ulimit",
        multiple=True,
        metavar="NAME=SOFT[:HARD]",
        help="Resource limit, such as nofile=1024:2048 (repeatable).",
    ),
    click.option("--pids-limit", type=click.IntRange(min=1), help="Maximum number of processes."),
    click.option("--shm-size", help="Size of /dev/shm, such as 256M."),
    click.option("--init/--no-init", default=None, help="Run an init that reaps zombies and forwards signals."),
    click.option(
        "--log-opt", multiple=True, metavar="max-size=SIZE|max-file=N", help="Rotate the engine's logs (repeatable)."
    ),
    click.option("--hostname", help="Host name in the container."),
    click.option("--add-host", multiple=True, metavar="NAME:ADDRESS", help="Add an entry to /etc/hosts (repeatable)."),
    click.option(
        "--dns", multiple=True, metavar="ADDRESS", help="Use this DNS server instead of the cluster's (repeatable)."
    ),
    click.option("--dns-search", multiple=True, metavar="DOMAIN", help="Add a DNS search domain (repeatable)."),
    click.option("--dns-option", "--dns-opt", multiple=True, help="Set a resolv.conf option (repeatable)."),
    click.option("--sysctl", multiple=True, metavar="NAME=VALUE", help="Set a kernel parameter (repeatable)."),
    click.option(
        "--network",
        "--net",
        multiple=True,
        metavar="NAME|host|none",
        help="Join a network (repeatable), or use the host's network, or none.",
    ),
    click.option("--pid", type=click.Choice(["host"]), help="Use the host's PID namespace."),
    click.option("--ipc", type=click.Choice(["host"]), help="Use the host's IPC namespace."),
    click.option(
        "--env-field",
        multiple=True,
        metavar="KEY=FACT",
        help="Set a variable to the replica's name, id, slot, node, node_address, … (repeatable).",
    ),
)


def make_fields_replaced_by_flags(options: Mapping[str, Any]) -> dict[str, Any]:
    """Return the spec fields that the container flags replace entirely, rather than merge into."""
    fields = {field: options[flag] for flag, field in _SCALAR_FIELDS_BY_FLAG.items() if options[flag] is not None}
    fields |= {field: list(options[flag]) for flag, field in _LIST_FIELDS_BY_FLAG.items() if options[flag]}
    fields |= _parse_networks(options["network"])
    if options["gpus"] is not None:
        gpus = _parse_gpus(options["gpus"])
        if "devices" in gpus:
            gpus["devices"] = [*fields.get("devices", ()), *gpus["devices"]]
        fields |= gpus
    if options["entrypoint"] is not None:
        fields["entrypoint"] = _split_shell_words("--entrypoint", options["entrypoint"])
    return fields


def _parse_gpus(text: str) -> dict[str, Any]:
    """Parse a ``--gpus`` value in the syntax of ``docker run``, including Docker's quotes around a device list."""
    bare = text.strip('"')
    ids = bare.removeprefix("device=").split(",")
    if bare.startswith("device=") and all(each and "=" not in each for each in ids):
        return {"devices": [f"nvidia.com/gpu={each}" for each in ids]}
    count = bare.removeprefix("count=")
    if count == "0":
        return {"gpus": None, "gpu_vendor": None}
    if count != "all" and not (count.isdecimal() and len(count) < 10):
        raise click.UsageError(f"--gpus: expected a number, all, or device=0,1, got {text!r}")
    return {"gpus": count if count == "all" else int(count)}


def _parse_networks(names: Sequence[str]) -> dict[str, Any]:
    """Convert ``--network`` values to spec fields.

    `bridge` and `default` mean the default network and are dropped.
    """
    if not names:
        return {}
    if names[0] in ("host", "none") and len(names) == 1:
        return {"network_mode": names[0]}
    if wrong := next((name for name in names if name in ("host", "none") or ":" in name), None):
        raise click.UsageError(f"--network: expected names of networks, or only host or none, got {wrong!r}")
    return {"networks": [name for name in names if name not in ("bridge", "default")]}


def make_mapping_entries_from_flags(options: Mapping[str, Any]) -> dict[str, dict[str, Any]]:
    """Return the entries that the container flags add to mapping fields of the spec, such as `ulimits`."""
    return {
        "ulimits": dict(_parse_ulimit("--ulimit", text) for text in options["ulimit"]),
        "extra_hosts": dict(_parse_extra_host("--add-host", text) for text in options["add_host"]),
        "sysctls": dict(_parse_assignment("--sysctl", text) for text in options["sysctl"]),
        "env_fields": dict(_parse_assignment("--env-field", text) for text in options["env_field"]),
        "logging": dict(_parse_log_option("--log-opt", text) for text in options["log_opt"]),
    }


def expand_container_short_forms(body: dict[str, Any]) -> None:
    """Expand compose-style short syntax in the container settings of `body`, in place.

    Raises click.UsageError, which names the malformed field.
    """
    if isinstance(text := body.get("entrypoint"), str):
        body["entrypoint"] = _split_shell_words("entrypoint", text)
    for field in ("dns", "dns_search"):
        if isinstance(text := body.get(field), str):
            body[field] = [text]
    for field, read in (("extra_hosts", _parse_extra_host), ("sysctls", _parse_assignment)):
        if isinstance(items := body.get(field), list):
            body[field] = dict(read(f"{field}[{i}]", str(item)) for i, item in enumerate(items))
    if isinstance(values := body.get("sysctls"), dict):
        body["sysctls"] = {name: str(value) if type(value) is int else value for name, value in values.items()}


def _split_shell_words(where: str, text: str) -> list[str]:
    try:
        return shlex.split(text)
    except ValueError as error:
        raise click.UsageError(f"{where}: {str(error).lower()} in {text!r}") from error


def _parse_assignment(where: str, text: str) -> tuple[str, str]:
    name, equals, value = text.partition("=")
    if not name or not equals:
        raise click.UsageError(f"{where}: expected NAME=VALUE, got {text!r}")
    return name, value


def _parse_extra_host(where: str, text: str) -> tuple[str, str]:
    """Parse an extra /etc/hosts entry: ``NAME:ADDRESS``, or ``NAME=ADDRESS`` as in compose files.

    An IPv6 address may be in brackets.
    """
    name, _, address = text.partition("=" if "=" in text else ":")
    if not name or not address:
        raise click.UsageError(f"{where}: expected NAME:ADDRESS, got {text!r}")
    return name, address.removeprefix("[").removesuffix("]")


def _parse_ulimit(where: str, text: str) -> tuple[str, int | dict[str, int]]:
    name, _, limits = text.partition("=")
    soft, colon, hard = limits.partition(":")
    try:
        value: int | dict[str, int] = {"soft": int(soft), "hard": int(hard)} if colon else int(soft)
    except ValueError:
        raise click.UsageError(f"{where}: expected NAME=SOFT[:HARD], got {text!r}") from None
    return name, value


def _parse_log_option(where: str, text: str) -> tuple[str, str | int]:
    match text.partition("="):
        case "max-size", _, size if size:
            return "max_size", size
        case "max-file", _, number if number.isdecimal():
            return "max_files", int(number)
    raise click.UsageError(f"{where}: expected max-size=SIZE or max-file=N, got {text!r}")
