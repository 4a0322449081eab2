"""The mutable compose project that is built from an app catalog template, and its output files."""

import io
import posixpath
import re
from collections.abc import Callable, Iterator, Mapping
from typing import Any

import msgspec
import yaml
from msgspec import Struct

from api.compose_syntax.errors import ComposeError
from api.compose_syntax.interpolation import interpolate
from api.formats.compose.extensions.routes import EXTENSION
from api.formats.compose.files import ComposeFiles, LocalFile
from api.formats.compose.loader.yaml_parsing import parse_documents
from api.formats.traefik_route_defaults import ASSUMED_PORT, TRAEFIK_DEFAULTS
from api.stacks.source.stored_variables import format_env_file
from consensus.encoding.expansion_limits import (
    ExpansionBudget,
    TooLarge,
    get_expansion_budget,
    limit_document_expansion,
    spend,
)

Service = dict[str, Any]
_VALUES_PER_MOUNT = 20
_UNQUOTED_TEXT = re.compile(r"true|false|0|[1-9][0-9]{0,8}")
"""Matches strings that need no quotes, because docker compose reads them the same way with or without."""


class BrokenTemplate(Exception):
    """The template cannot be converted into a compose project. The message gives the reason."""


class TemplateMetadata(Struct, frozen=True, kw_only=True):
    """A template's own metadata. `is_ignored` is true if its original platform does not offer it."""

    title: str = ""
    description: str = ""
    category: str = ""
    tags: list[str] = []
    website: str = ""
    instructions: str = ""
    is_ignored: bool = False


class GuessedPort(Struct, frozen=True):
    """A route whose template specifies no port, so that the port must be guessed.

    `position` is the route's index among the service's routes. `has_evidence` says whether the template suggests a
    port.
    """

    service: str
    position: int
    has_evidence: bool


class ProjectDraft:
    """A compose project under construction. Methods raise BrokenTemplate.

    Attributes:
        document: the compose file, with `services` and `volumes`.
        variables: the variables for ``.env``.
        routes: the ports of the added routes, by host and path.
        guesses: the routes whose ports should be taken from their images.
        hints: by host, advice on how the user can move a route under their domain.
        warnings: notes on anything that the template reader had to guess or could not do.
    """

    def __init__(self, name: str, text: str, *, merges_lists: bool = False) -> None:
        try:
            documents = parse_documents(text.encode(), merges_lists=merges_lists)
        except ComposeError as error:
            raise BrokenTemplate(f"{name}: {error}") from None
        self.document: dict[str, Any] = map_strings(documents[0] if documents else {}, str)
        for obsolete in ("version", "name"):
            self.document.pop(obsolete, None)
        self.services = self.document["services"] = convert_template_value(
            self.document.get("services"), dict[str, Service], "services"
        )
        self.volumes = self.document["volumes"] = convert_template_value(
            self.document.get("volumes") or {}, dict[str, Any], "volumes"
        )
        self.variables: dict[str, str] = {}
        self._files: dict[str, LocalFile] = {}
        self.routes: dict[tuple[str, str], str] = {}
        self.hints: dict[str, str] = {}
        self.guesses: list[GuessedPort] = []
        self.warnings: list[str] = []
        self._allowance = ExpansionBudget("variables")

    def interpolate_variables(self, text: str) -> str:
        """Interpolate the variables in a string from the compose file."""
        try:
            return interpolate(text, self.variables, allowance=self._allowance)
        except ComposeError, TooLarge:
            return text  # The loader reports the error later, with its location.

    def get_list_field_of_service(self, service: str, key: str) -> list[Any]:
        """Return the list under `key` in a service's definition."""
        return convert_template_value(self.services[service].get(key) or [], list[Any], f"services.{service}.{key}")

    def get_hivemind_extension(self, service: str = "") -> dict[str, Any]:
        """Return the mutable `x-hivemind` mapping of a service or of the project, creating it if needed."""
        owner = self.services[service] if service else self.document
        owner[EXTENSION] = extension = convert_template_value(owner.get(EXTENSION) or {}, dict[str, Any], EXTENSION)
        return extension

    def add_file(self, path: str, content: str, *, is_executable: bool = False) -> str:
        """Add a file to the project, and return its path. A `path` that escapes the project is confined to it."""
        name = _confine_to_project(path)
        if name in ("", ".env", "compose.yaml") or "\0" in name:
            raise BrokenTemplate(f"expected the path of a file besides the project's own, got {path!r}")
        self._files[name] = LocalFile(content=content, executable=is_executable)
        return f"./{name}"

    def add_route(
        self,
        service: str,
        host: str,
        port: str,
        path: str,
        *,
        strips: bool = False,
        likely_port: str = "",
        has_evidence: bool = False,
    ) -> None:
        """Route a domain and path to a service, unless that domain and path already have a route.

        Without `port`, the route uses `likely_port` until the image's port is known; see `GuessedPort`.
        """
        path = path.rstrip("/")
        if (host, path) not in self.routes:
            extension = self.get_hivemind_extension(service)
            routes = convert_template_value(
                extension.get("routes") or [], list[Any], f"services.{service}.{EXTENSION}.routes"
            )
            if not port:
                self.guesses.append(GuessedPort(service, len(routes), has_evidence))
            self.routes[host, path] = port = port or likely_port or str(ASSUMED_PORT)
            spend(size=len(host) + len(path) + len(port), values=1 + len(routes) // 10)
            # Do not put the defaults last, or an update could append them to a route that the user has replaced.
            route = {"domain": host, **TRAEFIK_DEFAULTS, **({"path": path} if path else {}), "port": port}
            extension["routes"] = [*routes, route | ({"strip_path": "true"} if strips and path else {})]

    def transform_strings(self, change: Callable[[str], str]) -> None:
        """Apply `change` to all strings in the services, the variables and the files."""
        self.services.update(map_strings(self.services, change))
        self.variables = map_strings(self.variables, change)
        self._files = {
            name: msgspec.structs.replace(file, content=change(file.content)) for name, file in self._files.items()
        }

    def adapt_single_host_settings(self) -> None:
        """Rewrite the compose settings that assume a single machine, as Coolify and Dokploy templates do."""
        for name, service in self.services.items():
            if service.pop("build", None) and not service.get("image"):
                raise BrokenTemplate(f"services.{name}.build: the catalogue builds no images, so expected `image`")
            # Docker would publish these on random ports that nobody knows about. Their authors mean `expose`.
            ports = self.get_list_field_of_service(name, "ports")
            if inner := [port for port in ports if isinstance(port, str) and re.fullmatch(r"[0-9]+(/tcp|/udp)?", port)]:
                service["expose"] = [*self.get_list_field_of_service(name, "expose"), *inner]
                service["ports"] = [port for port in ports if port not in inner]
            service["volumes"] = [
                each
                for mount in self.get_list_field_of_service(name, "volumes")
                for each in self._expand_folder_mount(mount)
            ]
            for key in ("ports", "volumes"):
                if not service.get(key):
                    service.pop(key, None)

    def _expand_folder_mount(self, mount: Any) -> Iterator[Any]:
        """Yield `mount` and, if it is a folder that becomes a volume, a mount for each file in it."""
        source, target, mode = split_mount(mount)
        if not source.startswith("."):
            yield mount
            return
        name = _confine_to_project(source)
        yield f"./{name}:{target}{f':{mode}' if mode else ''}"
        inside = [path for path in self._files if path.startswith(f"{name}/") and not path.endswith("/")]
        if name not in ("", ".env", *self._files) and not inside:
            # Create the directory, as Docker does for a missing path.
            self._files[f"{name}/"] = LocalFile(content="")
        if "ro" not in mode.split(","):
            for path in inside:
                spend(size=2 * len(path) + len(target), values=_VALUES_PER_MOUNT)
                yield f"./{path}:{target.rstrip('/')}{path.removeprefix(name)}"

    @limit_document_expansion("variables and indentation")
    def write(self) -> ComposeFiles:
        """Return the project's files. Raises TooLarge."""
        get_expansion_budget().spend_tree(self.variables)
        document = {key: value for key, value in self.document.items() if value}
        text = _SizeLimitedBuffer()
        yaml.dump(document, text, Dumper=_Dumper, sort_keys=False, allow_unicode=True, width=1 << 20)
        # Always create the file, since a service may refer to it.
        variables = format_env_file(self.variables) or "# The template has no variables.\n"
        return ComposeFiles(file=text.getvalue(), variables=variables, files=dict(self._files))


def convert_template_value[T](value: Any, kind: type[T], place: str) -> T:
    """Convert `value` to the type `kind`. Raises BrokenTemplate, naming its location `place` in the template."""
    try:
        return msgspec.convert(value, kind, strict=False)
    except msgspec.ValidationError as error:
        raise BrokenTemplate(f"{place}: {error}") from None


def map_strings(value: Any, change: Callable[[str], str]) -> Any:
    """Return a copy of `value` with `change` applied to each string value in it. Raises BrokenTemplate."""
    match value:
        case str():
            return change(value)
        case list():
            return [map_strings(item, change) for item in value]
        case dict():
            return {key: map_strings(item, change) for key, item in value.items()}
        case None:
            return None
    raise BrokenTemplate("expected no tag such as !reset or !override, since a template is a single file")


def split_mount(mount: Any) -> tuple[str, str, str]:
    """Return the source, target and mode of a mount in short or long syntax, with "" for missing parts."""
    if isinstance(mount, Mapping):
        return str(mount.get("source") or ""), str(mount.get("target")), "ro" * (mount.get("read_only") == "true")
    parts = re.findall(r"(?:\$\{[^}]*\}|[^:])+", str(mount))
    return ("", "".join(parts), "") if len(parts) < 2 else (parts[0], parts[1], "".join(parts[2:3]))


def list_environment_pairs(given: Any, place: str) -> list[tuple[str, str | None]]:
    """Return the (name, value) pairs of a service's `environment`. Raises BrokenTemplate."""
    if isinstance(given, dict):
        return list(convert_template_value(given, dict[str, str | None], place).items())
    parts = (item.partition("=") for item in convert_template_value(given or [], list[str], place))
    return [(name, value if sign else None) for name, sign, value in parts]


def _confine_to_project(path: str) -> str:
    return posixpath.normpath(f"/{path.lstrip('/')}").lstrip("/")


class _SizeLimitedBuffer(io.StringIO):
    def write(self, text: str, /) -> int:
        spend(size=len(text), values=0)
        return super().write(text)


class _Dumper(yaml.SafeDumper):
    def ignore_aliases(self, data: Any) -> bool:
        return True

    def increase_indent(self, flow: bool = False, indentless: bool = False) -> None:
        super().increase_indent(flow, indentless=False)


def _represent_yaml_string(dumper: yaml.SafeDumper, text: str) -> yaml.ScalarNode:
    kind = ("int" if text.isdigit() else "bool") if _UNQUOTED_TEXT.fullmatch(text) else "str"
    return dumper.represent_scalar(f"tag:yaml.org,2002:{kind}", text, style="|" if "\n" in text else None)


_Dumper.add_representer(str, _represent_yaml_string)
