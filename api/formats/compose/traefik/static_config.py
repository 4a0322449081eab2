"""Parses the static configuration of a compose file's Traefik service: its file, flags or variables. Pure.

Only options on an allow-list are accepted, because any other option may protect the services.

Source: Traefik 3, "Install Configuration Options". Only the first of the three sources that exists is used.
"""

import re
from collections.abc import Iterator, Mapping, Sequence
from pathlib import PurePosixPath
from typing import Any

import yaml
from msgspec import Struct

from api.deploy_engine.model.desired_state import ComposeContent
from api.formats import bounded_toml
from api.formats.compose.model import ComposeService
from api.formats.compose.traefik.service_detection import runs_traefik
from consensus.encoding import bounded_yaml
from consensus.encoding.expansion_limits import limit_document_expansion, spend
from consensus.model.sizes_and_durations import is_unsigned_integer

TRUE = ("true", "t", "1", "")
FALSE = ("false", "f", "0")
_SECURE = re.compile(r"(?<!in)secure|https")
_PUBLIC = re.compile(r"(web|http)[-_]?(s|secure|secured|insecure)?|(in)?secure")
"""Conventional names of public entry points, used when the compose file does not include Traefik itself."""
_FILE = re.compile(r"(/etc/traefik|/root(/\.config)?)?/traefik\.(toml|ya?ml)")
_FOLDERS = ("/etc", "/etc/traefik", "/root", "/root/.config")
_SUPPORTED_OPTION = re.compile(
    r"(api|ping|log|accesslog|metrics|tracing|global|certificatesresolvers|serverstransport|core)(\..*)?"
    r"|experimental\.(local)?plugins\..*|providers\.providersthrottleduration"
    r"|providers\.(docker|swarm)(\.(exposedbydefault|endpoint|network|watch|swarmmode|allowemptyservices|defaultrule))?"
    r"|entrypoints\.[^.]+\.(address|asdefault|(http2|http3|transport|udp|forwardedheaders|proxyprotocol)(\..*)?"
    r"|observability\..*|reuseport|allowacmebypass|http\.(maxheaderbytes|middlewares|redirections\..*|tls(\.certresolver|\.domains.*)?))"
)
_ANY_ADDRESS = ("", "0.0.0.0", "::", "[::]")
_MAX_OPTIONS = 10_000
_REDIRECT_PRIORITY = 2**63 - 2


class EntryPoint(Struct, frozen=True, kw_only=True):
    """A port on which Traefik listens.

    Attributes:
        is_public: whether it is published on all of the machine's addresses.
        is_default: whether routers that name no entry point use it.
        has_tls: whether all its routers use TLS.
        redirect_priority: the priority of its redirect of all plain HTTP requests; None if it has no redirect.
    """

    is_public: bool = True
    is_default: bool = True
    middlewares: str = ""
    has_tls: bool = False
    redirect_priority: int | None = None

    def redirects_plain_http(self, priority: int) -> bool:
        """Return whether this entry point redirects the plain HTTP requests of a router with `priority`."""
        return self.redirect_priority is not None and self.redirect_priority >= priority


class StaticConfig(Struct, frozen=True):
    """Traefik's static configuration, as far as it affects routes.

    `entry_points` is keyed by lower-case name, and is None if the compose file has no Traefik service.
    """

    exposes_by_default: bool = True
    entry_points: Mapping[str, EntryPoint] | None = None
    has_default_rule: bool = False

    def choose_entry_points(self, names: Sequence[str]) -> dict[str, EntryPoint]:
        """Return the public entry points among `names`, or among the default ones if there are no names."""
        known = self.entry_points
        if known is None:
            known = {"web": EntryPoint(), "websecure": EntryPoint(has_tls=True)}
            if names and not any(map(_PUBLIC.fullmatch, names)):
                return {}
            names = ["websecure" if _SECURE.search(name) else "web" for name in names if _PUBLIC.fullmatch(name)]
        return {
            name: each
            for name, each in sorted(known.items())
            if each.is_public and (name in names if names else each.is_default)
        }


def is_traefik(service: ComposeService) -> bool:
    words = (*(service.entrypoint or ()), *(service.command or ()), *service.environment)
    return runs_traefik(service.image or "", words)


def read_static_config(service: ComposeService, contents: Mapping[str, ComposeContent]) -> StaticConfig:
    """Read the static configuration of Traefik.

    `contents` holds the project's configs and secrets. Raises ValueError if the configuration is not understood.
    """
    flags = dict(_parse_command_line_flags([*(service.entrypoint or ()), *(service.command or ())]))
    variables = {
        name.lower().removeprefix("traefik_").replace("_", "."): value or ""
        for name, value in service.environment.items()
        if name.upper().startswith("TRAEFIK_")
    }
    options = _read_config_file_options(service, contents, flags.get("configfile"))
    if options is None:
        options = flags or variables
    for name in options:
        if not _SUPPORTED_OPTION.fullmatch(name):
            raise ValueError(f"its option `{name}` is not supported")
    names = {name.split(".")[1] for name in options if name.startswith("entrypoints.")}
    defaults = {name for name in names if options.get(f"entrypoints.{name}.asdefault", "no").lower() in TRUE}
    entry_points = {
        name: _read_entry_point(options, name, service, is_default=name in (defaults or names - {"traefik"}))
        for name in names
    }
    exposes = all(value.lower() in TRUE for name, value in options.items() if name.endswith(".exposedbydefault"))
    if not entry_points:
        entry_points = dict.fromkeys(
            ("http", "web"), EntryPoint(is_public=_is_published_on_all_addresses(":80", service))
        )
    return StaticConfig(exposes, entry_points, any(name.endswith(".defaultrule") for name in options))


def _read_entry_point(
    options: Mapping[str, str], name: str, service: ComposeService, *, is_default: bool
) -> EntryPoint:
    prefix = f"entrypoints.{name}."
    own = {option.removeprefix(prefix): value for option, value in options.items() if option.startswith(prefix)}
    priority = None
    if any(option.startswith("http.redirections.") for option in own):
        given = own.get("http.redirections.entrypoint.priority", "")
        priority = int(given) if is_unsigned_integer(given) else _REDIRECT_PRIORITY
    return EntryPoint(
        is_public=_is_published_on_all_addresses(own.get("address", ""), service),
        is_default=is_default,
        middlewares=own.get("http.middlewares", ""),
        has_tls=any(each.startswith("http.tls.") for each in own) or own.get("http.tls", "0").lower() not in FALSE,
        redirect_priority=priority,
    )


def _is_published_on_all_addresses(address: str, service: ComposeService) -> bool:
    host, _, port = address.removesuffix("/tcp").rpartition(":")
    public = (each for each in service.ports if (each.host_ip or "") in _ANY_ADDRESS)
    published = (str(each.target) for each in public if each.protocol == "tcp")
    return host in _ANY_ADDRESS and (service.network_mode == "host" or port in published)


def _parse_command_line_flags(words: list[str]) -> Iterator[tuple[str, str]]:
    """Parse command-line flags into (name, value) pairs. The values of a repeated flag are joined by commas."""
    found: dict[str, list[str]] = {}
    for i, word in enumerate(words):
        if word.startswith("--"):
            name, has_value, value = word[2:].partition("=")
            if not has_value and words[i + 1 :] and not words[i + 1].startswith("-"):
                value = words[i + 1]
            found.setdefault(name.lower(), []).append(value)
        elif PurePosixPath(word).name not in ("traefik", "entrypoint.sh") and not (i and words[i - 1][:2] == "--"):
            raise ValueError(f"{word!r} in its command is not understood")
    return ((name, ",".join(values)) for name, values in found.items())


def _read_config_file_options(
    service: ComposeService, contents: Mapping[str, ComposeContent], named: str | None
) -> dict[str, str] | None:
    """Return the options in the configuration file; None if there is none."""
    for volume in service.volumes:
        if _FILE.fullmatch(volume.target) or volume.target.rstrip("/") in _FOLDERS:
            raise ValueError(f"its configuration in {volume.target} is not a part of the project")
    for mount in (*service.configs, *service.secrets):
        path = mount.target or f"/{mount.source}"
        if not (path == named if named else _FILE.fullmatch(path)):
            continue
        content = contents.get(mount.source)
        if content is None or content.content is None or content.encoding != "text":
            raise ValueError(f"its configuration in {path} is not a part of the project")
        try:
            text = content.content
            with limit_document_expansion("aliases"):
                tree = (
                    bounded_toml.load(text)
                    if path.endswith(".toml")
                    else bounded_yaml.load(text, bounded_yaml.FastLoader)
                )
            return _flatten_to_dotted_options(tree or {})
        except (ValueError, yaml.YAMLError, RecursionError) as error:
            raise ValueError(f"{path} cannot be read: {error}") from None
    if named:
        raise ValueError(f"its configuration in {named} is not a part of the project")
    return None


def _flatten_to_dotted_options(tree: Any) -> dict[str, str]:
    """Flatten a configuration tree into dotted option names, as in flags. List values are joined by commas."""
    found: dict[str, list[str]] = {}
    waiting = [("", tree)]
    for name, value in waiting:
        if len(waiting) > _MAX_OPTIONS:
            raise ValueError(f"expected at most {_MAX_OPTIONS} options")
        if isinstance(value, dict) and value:
            spend(size=len(name) * len(value))
            waiting += [(f"{name}.{str(key).lower()}".lstrip("."), inner) for key, inner in value.items()]
        elif isinstance(value, list):
            waiting += [(name, inner) for inner in value]
        elif name:
            found.setdefault(name, []).append("" if value in (None, {}) else str(value))
    return {name: ",".join(values) for name, values in found.items()}
