"""Adds the settings of a stack to its files, in the form that docker compose reads. Pure."""

from __future__ import annotations

from typing import Any

import msgspec
import yaml
from msgspec.structs import replace

from api.deploy_engine.database_specs import make_url, mount_password
from api.deploy_engine.wanted import Wanted
from api.formats.compose.files import ComposeFiles, LocalFile
from api.formats.compose.stored_variables import write_variables
from api.formats.text_files import decode_file
from consensus.model.app_spec import AppSpec
from consensus.model.quantity import memory_bytes
from consensus.model.secret_references import PREFIX
from consensus.model.stack_settings import ServiceSettings, StackSettings
from runtime.tasks.container_spec import command_line

_LIMITS = {
    "cpu": ("reservations", "cpus"),
    "memory": ("reservations", "memory"),
    "cpu_limit": ("limits", "cpus"),
    "memory_limit": ("limits", "memory"),
}
_SHORT_KEYS = {"cpu_limit": "cpus", "memory_limit": "mem_limit", "memory": "mem_reservation", "replicas": "scale"}
"""Docker Compose refuses a service whose short key differs from the one in `deploy`."""
_TRANSLATED = {"name", "namespace", "image", "entrypoint", "command", "args", "env", "resources", "replicas", "volumes"}
_TRANSLATED |= {"ports", "restart", "user", "working_dir", "labels"}
_OF_DATABASES = {"secrets", "image_volumes"}
"""A variable replaces the secret with the password."""


class _Reset:
    """Removes a key of the files before."""


class _Dumper(yaml.SafeDumper):
    """Quotes all texts, because YAML 1.1 and 1.2 disagree on which ones are numbers."""


_Dumper.add_representer(str, lambda dumper, text: dumper.represent_scalar("tag:yaml.org,2002:str", text, '"'))
_Dumper.add_representer(_Reset, lambda dumper, _: dumper.represent_scalar("!reset", "null"))


def add_settings(files: ComposeFiles, settings: StackSettings, running: Wanted) -> ComposeFiles:
    """Return `files` with the stack variables in ``.env``, and the other settings as a last YAML document.

    Secret values are left out, and so are the settings of services that are not `running`.
    """
    if variables := settings.file_variables:
        text = files.variables + "\n" * (files.variables[-1:] not in ("", "\n"))
        environment = {name: value for name, value in files.environment.items() if name not in variables}
        files = replace(files, variables=text + write_variables(variables), environment=environment)
    known = {each.name for spec in running.workloads for _, each in spec.containers}
    services = {name: each for name, each in settings.services.items() if name in known}
    clients = {name: settings.get_service(name) for name in sorted(known) if settings.list_connections(name)}
    services = clients | services
    if not services:
        return files
    last = files.overrides[-1] if files.overrides else None
    text = files.file if last is None else decode_file(files.files[last].data)
    texts = "\n".join([files.file, *(each.content for each in files.files.values())])
    document: dict[str, Any] = {
        "services": {name: _write_service(each, running.apps.get(name), texts) for name, each in services.items()}
    }
    for name in clients:
        _add_connections(document["services"][name], name, settings, running)
    added = [each.spec for each in services.values() if each.spec is not None]
    if volumes := [mount.name for spec in added for mount in spec.volumes]:
        document["volumes"] = {name: {} for name in volumes}
    remarks = ["The settings of the stack. A secret variable has no value here: set it in the shell or in .env."]
    for spec in added:
        known_fields = _TRANSLATED | _OF_DATABASES if spec.name in settings.databases else _TRANSLATED
        if lost := sorted(msgspec.to_builtins(spec).keys() - known_fields):
            remarks.append(f"{spec.name}: not exported: {', '.join(lost)}.")
    text += "\n" * (not text.endswith("\n")) + "---\n" + "".join(f"# {line}\n" for line in remarks)
    written = yaml.dump(_escape(document), Dumper=_Dumper, sort_keys=False, allow_unicode=True, width=1 << 30)
    for password in map(mount_password, settings.databases):
        variable = (password.env or "").removeprefix(PREFIX)
        written = written.replace(f"$$({password.env})", f"${{{variable}:-}}")
        text += f"# Set {variable} to the password in the secret {password.name}.\n"
    text += written
    if last is None:
        return replace(files, file=text)
    return replace(files, files={**files.files, last: LocalFile(content=text)})


def _add_connections(service: dict[str, Any], name: str, settings: StackSettings, running: Wanted) -> None:
    for database, each in settings.list_connections(name).items():
        if database in running.apps:
            service.setdefault("environment", {})[each.variable] = make_url(
                database, settings.databases[database].engine
            )
            service.setdefault("depends_on", {})[database] = {"condition": "service_started"}


def _write_service(settings: ServiceSettings, app: AppSpec | None, texts: str) -> dict[str, Any]:
    service: dict[str, Any] = {}
    amounts: dict[str, Any] = dict(settings.resources)
    environment: dict[str, str | None] = {}
    replicas = settings.replicas
    if (spec := settings.spec) is not None:
        service = _write_added(spec)
        amounts = msgspec.to_builtins(spec.resources) | amounts
        environment, replicas = dict(spec.env), spec.replicas if replicas is None else replicas
    environment |= {name: None if each.is_secret else each.value for name, each in settings.variables.items()}
    deploy: dict[str, Any] = {} if replicas is None else {"replicas": replicas}
    for name, amount in amounts.items():
        kind, key = _LIMITS[name]
        deploy.setdefault("resources", {}).setdefault(kind, {})[key] = str(
            memory_bytes(amount) if key == "memory" else amount
        )
    replaced = (_SHORT_KEYS.get(name) for name in (*amounts, *deploy))
    service |= {key: _Reset() for key in replaced if key is not None and key in texts}
    routes = {"routes": msgspec.to_builtins(app.routes)} if settings.routes and app is not None else None
    parts = {"environment": environment, "deploy": deploy, "x-hivemind": routes}
    return service | {key: value for key, value in parts.items() if value}


def _write_added(spec: AppSpec) -> dict[str, Any]:
    entrypoint, command = command_line(spec)
    service = {
        "image": spec.image,
        "entrypoint": entrypoint,
        "command": command,
        "user": spec.user,
        "working_dir": spec.working_dir,
        "labels": spec.labels,
        "restart": spec.restart.policy,
        "ports": [
            {"target": each.container_port, "published": str(each.host_port), "protocol": each.protocol}
            | ({"host_ip": each.host_address} if each.host_address else {})
            for each in spec.ports
            if each.host_port is not None
        ],
        "expose": [f"{each.container_port}/{each.protocol}" for each in spec.ports if each.host_port is None],
        "volumes": [
            {"type": "volume", "source": each.name, "target": each.mount_path, "read_only": each.read_only}
            | ({"volume": {"subpath": each.sub_path}} if each.sub_path else {})
            for each in spec.volumes
        ],
    }
    return {key: value for key, value in service.items() if value}


def _escape(value: Any) -> Any:
    """Compose would replace ``$NAME`` in any value."""
    if isinstance(value, dict):
        return {key: _escape(each) for key, each in value.items()}
    if isinstance(value, list | tuple):
        return [*map(_escape, value)]
    return value.replace("$", "$$") if isinstance(value, str) else value
