"""Writes the templates of Coolify and Dokploy as the compose projects that these platforms hand to docker compose.

Generated passwords and domains get fixed values of the right form. Domains become labels for Traefik, as there.
"""

from __future__ import annotations

import json
import re
import tomllib
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from api.formats.compose.loader.documents import parse_documents
from api.formats.compose.loader.errors import ComposeError
from consensus.model.expansion import Allowance

_GENERATED = re.compile(r"SERVICE_(URL|FQDN|(?:LOWERCASE)?USER|PASSWORD\w*?|(?:REAL)?BASE64|HEX|SUPABASE[A-Z]+)_(\w+)")
_DOMAIN = re.compile(r"SERVICE_(?:URL|FQDN)_(\w+?)(?:_([0-9]+))?(?:=(/.*)?)?")
_SECRET = "0123456789abcdef" * 2
_HELPERS = {
    **dict.fromkeys(("password", "base64", "hash", "jwt"), _SECRET),
    **dict.fromkeys(("timestamp", "timestampms", "timestamps"), "1893456000"),
    "email": "ann@example.com",
    "username": "ann",
    "uuid": "00000000-0000-4000-8000-000000000000",
    "randomPort": "20000",
    "APP_NAME": "template",
}


class BrokenTemplate(Exception):
    """The template cannot be made a compose project; the text says why."""


def lay_out_coolify(template: Path, folder: Path) -> Path:
    """Write the project of the file `template` into `folder`. Returns its compose file. Raises BrokenTemplate."""
    text, document = template.read_text(), _read_compose(template)
    port = re.search(r"^# port: *([0-9]+)", text, re.MULTILINE)
    variables = {match[0]: _generate_coolify_value(*match.groups()) for match in _GENERATED.finditer(text)}
    # Users are asked for the required ones. A default holds wherever its variable is used, and the others are empty.
    for name, operator, default in re.findall(r"(?<!\$)\$\{?([A-Za-z_]\w*)(?:(:?[-?])([^}$\n'\"]*(?=\})|))?", text):
        if "?" in operator:
            variables[name] = variables.get(name) or default or "1"
        elif not variables.get(name) and (default or not operator):
            variables[name] = default
    volumes = document["volumes"] = document.get("volumes") or {}
    for name, service in document["services"].items():
        is_excluded = service.pop("exclude_from_hc", False)
        service.setdefault("restart", "no" if is_excluded else "unless-stopped")
        service.setdefault("env_file", ".env")
        if service.get("volumes"):
            service["volumes"] = [_lay_out_mount(mount, volumes, folder) for mount in service["volumes"]]
        for entry in _list_pairs(service.get("environment")):
            if (domain := _DOMAIN.fullmatch(entry)) and (number := domain[2] or (port and port[1])):
                _add_domain(document, name, _name_host(domain[1]), str(number), domain[3] or "/")
    return _write_project(folder, document, variables)


def _lay_out_mount(mount: Any, volumes: dict[str, Any], folder: Path) -> Any:
    """Return a mount of Coolify as one of compose. Its file is written to `folder`, or its volume put in `volumes`."""
    if isinstance(mount, dict):
        source = mount.get("source", "")
        if mount.get("content") is not None:
            # Coolify writes files with absolute paths to the server. Here they go below the project.
            source = f"./{source.removeprefix('./').lstrip('/')}"
            _write(folder, source, str(mount["content"]))
            (folder / source).chmod(0o755)
        if not source:
            return mount
        mount = f"{source}:{mount['target']}{':ro' if mount.get('read_only') == 'true' else ''}"
    if named := re.match(r"(\w[\w./-]*|\$\{COOLIFY_VOLUME_\w+\})(:.*)", mount):
        name = re.sub(r"\W+", "-", named[1]).strip("-").lower()
        volumes.setdefault(name, {})
        return name + named[2]
    return mount


def _generate_coolify_value(kind: str, name: str) -> str:
    host = _name_host(re.sub("_[0-9]+$", "", name))
    return {"URL": f"https://{host}", "FQDN": host}.get(kind, "ann" if kind.endswith("USER") else _SECRET)


def lay_out_dokploy(template: Path, folder: Path) -> Path:
    """Write the project of the blueprint `template` into `folder`. Returns its compose file. Raises BrokenTemplate."""
    text = (template / "template.toml").read_text()
    # Some blueprints need a more lenient parser than Python's: they have unknown escapes, or define `mounts` twice.
    text = re.sub(r"\\\\|\\(?=[${])", r"\\\\", text)
    try:
        settings = tomllib.loads(re.sub(r"(?m)^mounts = \[\]$", "", text))
    except tomllib.TOMLDecodeError as error:
        raise BrokenTemplate(f"template.toml: {error}") from None
    document, config = _read_compose(template / "docker-compose.yml"), settings.get("config", {})
    values = {
        name: _fill(str(value), {"domain": _name_host(name)}) for name, value in settings.get("variables", {}).items()
    }
    for name in (*values, *values):
        values[name] = _fill(values[name], values)
    for mount in config.get("mounts") or ():
        if "filePath" in mount and "content" in mount:
            _write(folder / "files", mount["filePath"], _fill(mount["content"], values))
    for domain in config.get("domains") or ():
        if (name := domain.get("serviceName")) in document["services"]:
            host, port = _fill(domain.get("host", "${domain}"), values), _fill(str(domain["port"]), values)
            _add_domain(document, name, host, port, domain.get("path") or "/")
    pairs = (_fill(entry, values).partition("=") for entry in _list_pairs(config.get("env")))
    variables = {name.strip(): value for name, equals, value in pairs if equals and not name.lstrip().startswith("#")}
    return _write_project(folder / "code", document, variables)


def _fill(text: str, values: Mapping[str, str]) -> str:
    """Replace the variables and helpers of Dokploy. Other names stay."""
    known = {**_HELPERS, "domain": _name_host("app"), **values}
    return re.sub(r"\$\{([\w-]+)(?::[^-}][^}]*)?\}", lambda match: known.get(match[1], match[0]), text)


def _read_compose(file: Path) -> dict[str, Any]:
    """Return the document without aliases, so that a change of one service leaves the others alone."""
    try:
        (document,) = parse_documents(file.read_bytes(), Allowance("aliases"))
    except ComposeError as error:
        raise BrokenTemplate(str(error)) from None
    return dict(json.loads(json.dumps(document)))


def _list_pairs(given: Any) -> list[str]:
    """Return a list or a mapping of variables or labels as ``NAME=VALUE``, or ``NAME`` without a value."""
    if isinstance(given, dict):
        texts = {name: value if isinstance(value, str | None) else json.dumps(value) for name, value in given.items()}
        return [name if text is None else f"{name}={text}" for name, text in texts.items()]
    return [pair for item in given or () for pair in (_list_pairs(item) if isinstance(item, dict) else [str(item)])]


def _name_host(name: str) -> str:
    return f"{name.lower().replace('_', '-').strip('-')}.example.com"


def _add_domain(document: Mapping[str, Any], name: str, host: str, port: str, path: str) -> None:
    """Give the service `name` a router, unless an earlier one has the same rule."""
    rule = f"Host(`{host}`)" + ("" if path == "/" else f" && PathPrefix(`{path}`)")
    services = document["services"].values()
    if any(label.endswith(f".rule={rule}") for each in services for label in _list_pairs(each.get("labels"))):
        return
    service = document["services"][name]
    labels = _list_pairs(service.get("labels"))
    router = f"{name.replace('.', '-')}-{len(labels)}"
    service["labels"] = [
        *labels,
        f"traefik.http.routers.{router}.rule={rule}",
        f"traefik.http.routers.{router}.tls.certresolver=letsencrypt",
        f"traefik.http.routers.{router}.service={router}",
        f"traefik.http.services.{router}.loadbalancer.server.port={port}",
    ]


def _write(folder: Path, name: str, content: str) -> None:
    path = folder / name.lstrip("/")
    if ".." in Path(name).parts:
        raise BrokenTemplate(f"the file {name} is outside of its folder")
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(content)


def _write_project(folder: Path, document: Mapping[str, Any], variables: Mapping[str, str]) -> Path:
    # Both platforms write values as they are, so quotes in them are the template's.
    lines = (f"{name}={json.dumps(value) if chr(10) in value else value}\n" for name, value in variables.items())
    _write(folder, ".env", "".join(lines))
    _write(folder, "compose.yaml", json.dumps(document, indent=1, ensure_ascii=False))
    return folder / "compose.yaml"
