"""Exports a stack's settings into its compose files, in a form that docker compose can read."""

import re
from typing import Any

import msgspec
import yaml
from msgspec.structs import replace

from api.deploy_engine.model.database_specs import make_password_mount
from api.deploy_engine.model.desired_state import DesiredObjects
from api.formats.compose.files import ComposeFiles, LocalFile
from api.formats.text_files import decode_file
from api.stacks.source.secret_variables import parse_stored_dot_env, select_used_database_variables
from api.stacks.source.stored_variables import format_env_file, quote_variable
from consensus.model.app_spec import AppSpec
from consensus.model.database_connections import format_password_reference, make_password_reference_name, make_url
from consensus.model.database_variables import FALLBACK_PREFIX, expand_variable_references
from consensus.model.secret_references import PREFIX
from consensus.model.sizes_and_durations import memory_bytes
from consensus.model.spec_patch import apply_patch, format_dotted_path
from consensus.model.stack_settings import ServiceSettings, StackSettings, Variable
lazy from api.stacks.settings.service_export import PROJECT_NAME, export_extending_service, export_spec_as_service

_LIMITS = {
    "cpu": ("reservations", "cpus"),
    "memory": ("reservations", "memory"),
    "cpu_limit": ("limits", "cpus"),
    "memory_limit": ("limits", "memory"),
}
_SHORT_KEYS = {"cpu_limit": "cpus", "memory_limit": "mem_limit", "memory": "mem_reservation", "replicas": "scale"}
"""The short compose key for each setting. Docker Compose rejects a service whose short key contradicts its `deploy`
section.
"""
_SECRET_REFERENCE = re.compile(rf"\$\$\({PREFIX}(\w+)\)")
_COMMAND = ("entrypoint", "command", "args")
_DATABASE_FIELDS = {"secrets", "image_volumes"}
"""Fields of an added database that the export does not report as omitted. A variable replaces the password's secret."""


class _YamlResetTag:
    """Marker for YAML's `!reset` tag, which removes a key that an earlier compose document set."""


class _QuotingYamlDumper(yaml.SafeDumper):
    """YAML dumper that quotes all strings, because YAML 1.1 and 1.2 disagree on which ones are numbers."""


_QuotingYamlDumper.add_representer(
    str, lambda dumper, text: dumper.represent_scalar("tag:yaml.org,2002:str", text, '"')
)
_QuotingYamlDumper.add_representer(_YamlResetTag, lambda dumper, _: dumper.represent_scalar("!reset", "null"))


def export_settings_to_files(files: ComposeFiles, settings: StackSettings, running: DesiredObjects) -> ComposeFiles:
    """Return `files` with the stack variables added to ``.env``, and other settings appended as a YAML document.

    Secret values are omitted, and so are the settings of services that are not in `running`.
    """
    if variables := _select_dot_env_variables(files, settings):
        text = files.variables + "\n" * (files.variables[-1:] not in ("", "\n"))
        environment = {name: value for name, value in files.environment.items() if name not in variables}
        files = replace(files, variables=_add_variables_to_dot_env(text, variables, settings), environment=environment)
    containers = {each.name: each for spec in running.workloads for _, each in spec.containers}
    known = containers.keys()
    services = {name: each for name, each in settings.services.items() if name in known}
    clients = {name: settings.get_service(name) for name in sorted(known) if settings.get_database_connections(name)}
    overriding = _map_database_url_overrides(settings, running)
    services = {name: settings.get_service(name) for name in overriding} | clients | services
    known_variables = settings.interpolation_variables
    services = {
        name: _expand_variables(each, overriding.get(name, {}), known_variables) for name, each in services.items()
    }
    if not services:
        return files
    last = files.overrides[-1] if files.overrides else None
    text = files.file if last is None else decode_file(files.files[last].data)
    texts = "\n".join([files.file, *(each.content for each in files.files.values())])
    document: dict[str, Any] = {"services": {}}
    remarks = ["The settings of the stack. A secret variable has no value here: set it in the shell or in .env."]
    for name, each in services.items():
        fields, lost = _export_service_fields(name, each, containers[name])
        document["services"][name] = _export_service_settings(fields, each, running.apps.get(name), texts)
        remarks += [f"{name}: not exported: {', '.join(lost)}."] * bool(lost)
        for mount in (one for one in fields.get("volumes", ()) if one["type"] == "volume"):
            document.setdefault("volumes", {})[mount["source"]] = {}
    for name in clients:
        _add_database_connections(document["services"][name], name, settings, running)
    text += "\n" * (not text.endswith("\n")) + "---\n" + "".join(f"# {line}\n" for line in remarks)
    written = yaml.dump(
        _escape_dollar_signs(document), Dumper=_QuotingYamlDumper, sort_keys=False, allow_unicode=True, width=1 << 30
    )
    for password in map(make_password_mount, settings.databases):
        variable = (password.env or "").removeprefix(PREFIX)
        written = written.replace(f"$$({password.env})", f"${{{variable}:-}}")
        text += f"# Set {variable} to the password in the secret {password.name}.\n"
    written = _SECRET_REFERENCE.sub(r"${\1}", written).replace(f"$${PROJECT_NAME[1:]}", PROJECT_NAME)
    text += written
    if last is None:
        return replace(files, file=text)
    return replace(files, files={**files.files, last: LocalFile(content=text)})


def _select_dot_env_variables(files: ComposeFiles, settings: StackSettings) -> dict[str, str]:
    """Return the stack variables, plus the added databases' variables that the files use but do not set."""
    variables, of_databases = settings.interpolation_variables, settings.database_variables
    own = {name: text for name, text in variables.items() if name not in of_databases or name in settings.all_variables}
    given = {*parse_stored_dot_env(files), *files.environment}
    named = {
        name.removeprefix(FALLBACK_PREFIX): of_databases[name]
        for name in select_used_database_variables(files, of_databases)
    }
    return {name: text for name, text in named.items() if name not in given} | own


def _add_variables_to_dot_env(text: str, variables: dict[str, str], settings: StackSettings) -> str:
    """Return the ``.env`` text with `variables` added.

    Database variables are put first, because the existing lines may refer to them.
    """

    def write(name: str, value: str) -> str:
        if not any(format_password_reference(database) in value for database in settings.databases):
            return format_env_file({name: value})
        quoted = quote_variable(value)
        for reference in map(make_password_reference_name, settings.databases):
            quoted = quoted.replace(f"\\$({reference})", f"${{{reference.removeprefix(PREFIX)}:-}}")
        return f"{name}={quoted}\n"

    first = [write(name, value) for name, value in variables.items() if name not in settings.all_variables]
    last = [write(name, value) for name, value in variables.items() if name in settings.all_variables]
    return "".join([*first, text, *last])


def _map_database_url_overrides(settings: StackSettings, running: DesiredObjects) -> dict[str, dict[str, Variable]]:
    """Return the stack variables that override a database's URL, keyed by the service that uses them."""
    known, found = settings.interpolation_variables, dict[str, dict[str, Variable]]()
    for name in (name for name, each in settings.variables.items() if each.overrides_database):
        for spec in (spec for spec in running.workloads if spec.env.get(name) == known[name]):
            found.setdefault(spec.name, {})[name] = Variable(known[name])
    return found


def _expand_variables(own: ServiceSettings, more: dict[str, Variable], known: dict[str, str]) -> ServiceSettings:
    expanded = {
        name: Variable(expand_variable_references(each.value, known))
        for name, each in own.variables.items()
        if each.expands
    }
    return replace(own, variables=more | own.variables | expanded)


def _add_database_connections(
    service: dict[str, Any], name: str, settings: StackSettings, running: DesiredObjects
) -> None:
    for database, each in settings.get_database_connections(name).items():
        if database in running.apps:
            service.setdefault("environment", {})[each.variable] = make_url(
                database, settings.databases[database].engine
            )
            service.setdefault("depends_on", {})[database] = {"condition": "service_started"}


def _export_service_fields(name: str, settings: ServiceSettings, running: Any) -> tuple[dict[str, Any], list[str]]:
    """Return the compose keys for an added or patched service, and the fields that compose cannot express."""
    if settings.extends:
        return export_extending_service(running, settings.extends)
    base = settings.spec or type(running)(name=name, image=running.image)
    spec, _ = apply_patch(base, settings.patch)
    named = {each.path[0] for each in settings.patch}
    if not named.isdisjoint(_COMMAND):
        spec = replace(spec, **{field: getattr(running, field) for field in _COMMAND})
    service, lost = export_spec_as_service(spec)
    if settings.spec is not None:
        return service, [field for field in lost if settings.database is None or field not in _DATABASE_FIELDS]
    for each in settings.patch:
        if each.value is None and each.path[0] == "env" and each.path[1:]:
            service.setdefault("environment", {})[each.path[1]] = _YamlResetTag()
        elif each.value is None or each.value == msgspec.to_builtins(getattr(base, each.path[0], None)):
            # An appended document only adds to the files, so it cannot express a reset to the default.
            lost += [format_dotted_path(each.path)] * (each.path != ("image",))
    return {key: value for key, value in service.items() if key in named or key not in ("image", "restart")}, lost


def _export_service_settings(
    service: dict[str, Any], settings: ServiceSettings, app: AppSpec | None, texts: str
) -> dict[str, Any]:
    amounts: dict[str, Any] = dict(settings.resources)
    environment: dict[str, Any] = service.get("environment", {})
    replicas = settings.replicas
    if (spec := settings.spec or (app if settings.extends else None)) is not None:
        amounts = msgspec.to_builtins(spec.resources) | amounts
        replicas = spec.replicas if replicas is None else replicas
    environment |= {name: None if each.is_secret else each.value for name, each in settings.variables.items()}
    deploy: dict[str, Any] = {} if replicas is None else {"replicas": replicas}
    for name, amount in amounts.items():
        kind, key = _LIMITS[name]
        deploy.setdefault("resources", {}).setdefault(kind, {})[key] = str(
            memory_bytes(amount) if key == "memory" else amount
        )
    replaced = (_SHORT_KEYS.get(name) for name in (*amounts, *deploy))
    service |= {key: _YamlResetTag() for key in replaced if key is not None and key in texts}
    routes = {"routes": msgspec.to_builtins(app.routes)} if settings.routes and app is not None else None
    parts = {"environment": environment, "deploy": deploy, "x-hivemind": routes}
    return service | {key: value for key, value in parts.items() if value}


def _escape_dollar_signs(value: Any) -> Any:
    """Escape every ``$`` in `value`, recursively, so that Compose does not interpolate it."""
    if isinstance(value, dict):
        return {key: _escape_dollar_signs(each) for key, each in value.items()}
    if isinstance(value, list | tuple):
        return [*map(_escape_dollar_signs, value)]
    return value.replace("$", "$$") if isinstance(value, str) else value
