"""Converts a Dokploy template into a compose project for the app catalog.

A Dokploy template is a compose file plus ``template.toml``, which defines its variables, domains and files.

Source: ``packages/server/src/templates`` in Dokploy/dokploy.
"""

import re
import uuid
from collections.abc import Callable, Iterator, Mapping
from datetime import UTC, datetime
from functools import partial
from itertools import count
from typing import Any

import msgspec
from msgspec import Struct

from api.compose_syntax.errors import ComposeError
from api.compose_syntax.interpolation import interpolate
from api.formats import bounded_toml
from api.seeded_random import RANDOM
from api.stacks.catalog.dokploy_addresses import move_routes_to_user_domain, rewrite_urls_to_https
from api.stacks.catalog.project_draft import (
    BrokenTemplate,
    ProjectDraft,
    TemplateMetadata,
    convert_template_value,
    map_strings,
)
from api.stacks.catalog.template_files import COMPOSE, INSTRUCTIONS, META, SETTINGS
from api.stacks.catalog.values import (
    CENTURY_S,
    LOWERCASE,
    TemplateValues,
    make_random_base64,
    make_random_hex,
    make_random_string,
    make_random_username,
    sign_jwt,
)
from api.stacks.source.stored_variables import format_env_file
from consensus.encoding.expansion_limits import check_nesting_depth, get_expansion_budget

_USE = re.compile(r"\$\{([^{}]+)\}")
_SIZED_HELPERS: Mapping[str, tuple[Callable[[int], str], int]] = {
    "password": (partial(make_random_string, alphabet=LOWERCASE), 16),
    "base64": (make_random_base64, 32),
    "hash": (make_random_hex, 8),
}
"""The generator helpers that take a size, each with its default size."""
_MAX_GENERATED_SIZE = 4096
_COMMENTED = re.compile(r"""([ \t]*+(?:"[^"]*+"|'[^']*+')[ \t]*+|(?![ \t]*+["'])[^\n]*?[ \t])#[^\n]*+""")
"""Matches a value followed by a comment."""


class _TemplateMetaJson(Struct, frozen=True):
    name: str = ""
    description: str = ""
    links: dict[str, str | None] = {}
    tags: list[str] = []


class _Domain(Struct, frozen=True, rename="camel"):
    service_name: str = ""
    port: int | str = ""
    host: str = "${domain}"
    path: str = ""
    strip_path: bool = False


class _Mount(Struct, frozen=True, rename="camel"):
    file_path: str = ""
    content: str = ""


class _Config(Struct, frozen=True):
    domains: list[_Domain] = []
    env: dict[str, Any] | list[Any] = []
    mounts: list[_Mount] | dict[str, Any] = []


class _TemplateToml(Struct, frozen=True):
    variables: dict[str, Any] = {}
    config: _Config = msgspec.field(default_factory=_Config)


def read_metadata(files: Mapping[str, str]) -> TemplateMetadata:
    """Return a template's metadata from its `files`. Raises BrokenTemplate."""
    try:
        meta = msgspec.json.decode(files.get(META, "{}"), type=_TemplateMetaJson)
    except (msgspec.DecodeError, RecursionError) as error:
        raise BrokenTemplate(f"{META}: {error}") from None
    return TemplateMetadata(
        title=meta.name,
        description=meta.description,
        category=next((tag for tag in meta.tags if tag not in ("self-hosted", "open-source")), ""),
        tags=meta.tags,
        website=meta.links.get("docs") or meta.links.get("website") or meta.links.get("github") or "",
        instructions=files.get(INSTRUCTIONS, ""),
    )


def build_project_draft(files: Mapping[str, str], values: TemplateValues) -> ProjectDraft:
    """Convert a template's `files` into a compose project. Raises BrokenTemplate or TooLarge."""
    if COMPOSE not in files:
        raise BrokenTemplate(f"expected {COMPOSE} beside {SETTINGS}")
    settings, layout = _parse_template_toml(files[SETTINGS]), ProjectDraft(COMPOSE, files[COMPOSE])
    config, filler = settings.config, _VariableSubstitutor(settings.variables, values)
    # Process the main domain first, because the first generated domain becomes the app's own.
    for domain in sorted(config.domains, key=lambda each: each.host != "${main_domain}"):
        if domain.service_name in layout.services:
            name = f"{domain.service_name}_domain"
            host, port, path = (filler.substitute(str(each), name) for each in (domain.host, domain.port, domain.path))
            layout.add_route(domain.service_name, host, port, path, strips=domain.strip_path)
    for name, text in _list_variables(config.env):
        layout.variables[name] = _resolve_env_variable(name, text, filler, layout, values)
    for mount in config.mounts if isinstance(config.mounts, list) else ():
        if mount.file_path:
            path = filler.substitute(mount.file_path, "file")
            layout.add_file(f"files/{path}", filler.substitute(mount.content, path))
    _make_variables_configurable(layout, values)
    layout.document.update(
        map_strings({key: layout.document.get(key) for key in ("configs", "secrets")}, _move_files_path_into_project)
    )
    layout.transform_strings(_move_files_path_into_project)
    move_routes_to_user_domain(layout, values)
    rewrite_urls_to_https(layout, values)
    return layout


def _parse_template_toml(text: str) -> _TemplateToml:
    # Dokploy's parser is more lenient: it accepts unknown escapes, and `mounts` both as an empty list and as tables.
    lenient = re.sub(r"\\\\|\\(?=[${])", r"\\\\", text).replace("\nmounts = []\n", "\n\n")
    for each in (text, lenient):
        try:
            return convert_template_value(bounded_toml.load(each), _TemplateToml, SETTINGS)
        except (ValueError, RecursionError) as error:
            problem = str(error)
    raise BrokenTemplate(f"{SETTINGS}: {problem}")


def _to_text(value: Any) -> str:
    return value if isinstance(value, str) else msgspec.json.encode(value).decode()


def _list_variables(env: dict[str, Any] | list[Any]) -> Iterator[tuple[str, str]]:
    for item in [env] if isinstance(env, dict) else env:
        lines = (
            [f"{key}={_to_text(value)}" for key, value in item.items()] if isinstance(item, dict) else [_to_text(item)]
        )
        for line in lines:
            if found := re.fullmatch(r"\s*([\w.-]+)\s*=(.*)", line, re.DOTALL | re.ASCII):
                yield found[1], found[2].rstrip()


def _resolve_env_variable(
    name: str, text: str, filler: _VariableSubstitutor, layout: ProjectDraft, values: TemplateValues
) -> str:
    """Return a variable's value for ``.env``. Any comment is stripped first, so a user's value may contain ``#``."""

    def fill(part: str) -> str:
        value = filler.substitute(part, name) if _USE.search(part) else values.resolve_user_variable(name, part)
        return _parse_env_value(value, layout.variables)

    if "\n" in text or (commented := _COMMENTED.fullmatch(text)) is None:
        return fill(text.strip())
    value = fill(commented[1].strip())
    # Version 0.5 kept comments, and a database may have stored such a value as its user or password.
    whole = fill(text.strip()) if values.installed.variables else value
    if whole != value and format_env_file({name: whole}).strip() in values.installed.variables:
        layout.warnings.append(f"variable {name}: its installed value includes a comment; edit .env to remove it")
        return whole
    return value


def _parse_env_value(text: str, earlier: Mapping[str, str]) -> str:
    """Parse a value as docker compose would read it from the ``.env`` file that Dokploy writes."""
    if len(text) > 1 and text[0] == text[-1] and text[0] in "\"'":
        text = text[1:-1]
    try:
        return interpolate(text, earlier) if "${" in text else text
    except ComposeError:
        return text


def _make_variables_configurable(layout: ProjectDraft, values: TemplateValues) -> None:
    """Make the variables that appear only in the compose file configurable by the user."""

    def scan(text: str) -> str:
        for name, operator, word in re.findall(r"(?<!\$)\$\{([A-Za-z_]\w*)(?::?([-?])([^${}]*))?", text, re.ASCII):
            if (
                not layout.variables.get(name)
                if operator == "?"
                else name not in (*layout.variables, *values.variables)
            ):
                default = word if operator == "-" else ""
                if (value := values.resolve_user_variable(name, default, is_required=operator == "?")) != default:
                    layout.variables[name] = value
        return text

    layout.variables.setdefault("APP_NAME", values.stack)
    map_strings(layout.document, scan)


def _move_files_path_into_project(text: str) -> str:
    """Rewrite ``../files`` to ``./files``.

    Dokploy keeps files outside the project directory, but an exported stack must contain all of its files.
    """
    return text[1:] if text.startswith("../files") else text


class _VariableSubstitutor:
    """Substitutes Dokploy's variables and generator helpers in strings. Unknown names are left unchanged."""

    def __init__(self, variables: Mapping[str, Any], values: TemplateValues) -> None:
        self._declared = {name: _to_text(value) for name, value in variables.items()}
        self._values = values
        self._known: dict[str, str] = {}
        self._allowance = get_expansion_budget("variables")
        self._main = ""

    def substitute(self, text: str, owner: str, depth: int = 0) -> str:
        """Substitute the variables and helpers in `text`.

        Generated values are stored under the name `owner`, so that the next installation reuses them.
        """
        check_nesting_depth(depth)
        numbers = count(1)

        def replace(found: re.Match[str]) -> str:
            def name() -> str:
                return owner if (number := next(numbers)) == 1 else f"{owner}_{number}"

            # Dokploy prefers its generator helper to a declared variable of the same name. But a template that declares
            # `password` intends the same value everywhere.
            is_variable = found[1] in self._declared and not (depth and found[1] == owner)
            value = (
                self._resolve_variable(found[1], depth)
                if is_variable
                else self._run_generator_helper(found[1], name, depth)
            )
            return self._allowance.spend_text(found[0] if value is None else value)

        return _USE.sub(replace, text)

    def _resolve_variable(self, name: str, depth: int) -> str:
        if name not in self._known:
            text = self._declared[name]
            # A variable in a reference cycle is left unexpanded.
            self._known[name] = f"${{{name}}}"
            self._known[name] = (
                self.substitute(text, name, depth + 1)
                if "${" in text
                else self._values.resolve_user_variable(name, text)
            )
        return self._known[name]

    def _run_generator_helper(self, helper: str, name: Callable[[], str], depth: int) -> str | None:
        kind, _, argument = helper.partition(":")
        values, is_size = self._values, re.fullmatch("[0-9]{1,9}", argument) is not None
        if helper == "domain":
            variable = name()
            self._main = self._main or variable
            label = re.sub(r"(?i)_?(domain|host|url)_?", "", variable) or "app"
            return values.choose_hostname(variable, "" if variable == self._main else label)
        if is_size and kind in (*_SIZED_HELPERS, "jwt") and int(argument) > _MAX_GENERATED_SIZE:
            raise BrokenTemplate(f"{SETTINGS}: ${{{helper}}}: expected a size of at most {_MAX_GENERATED_SIZE}")
        if kind in _SIZED_HELPERS:
            make, usual = _SIZED_HELPERS[kind]
            return values.resolve_generated_variable(name(), partial(make, (is_size and int(argument)) or usual))
        if kind == "jwt":
            make_token = (
                partial(make_random_hex, 2 * int(argument)) if is_size else self._make_jwt_generator(argument, depth)
            )
            return values.resolve_generated_variable(name(), make_token)
        if helper == "uuid":
            return values.resolve_generated_variable(
                name(), lambda: str(uuid.UUID(bytes=RANDOM.randbytes(16), version=4))
            )
        if kind in ("timestamps", "timestampms") and argument:
            return str(_parse_time(argument) * (1 if kind == "timestamps" else 1000))
        plain: Mapping[str, Callable[[], str]] = {
            "timestamps": lambda: str(int(values.now_s)),
            **dict.fromkeys(("timestamp", "timestampms"), lambda: str(int(values.now_s * 1000))),
            "randomPort": lambda: str(RANDOM.randrange(20000, 30000)),
            "username": partial(make_random_username, 12),
            # Dokploy invents an address at a real provider, where someone else could receive the password reset mail.
            "email": lambda: f"admin@{values.domain or 'example.com'}",
        }
        return values.resolve_generated_variable(name(), plain[helper], is_secret=False) if helper in plain else None

    def _make_jwt_generator(self, argument: str, depth: int) -> Callable[[], str]:
        """Return a function that signs a JWT for the `jwt` helper.

        `argument` is empty, or gives the key and then the claims, each as a variable name or a literal.
        """
        names = (*argument.split(":"), "")[:2]
        key, text = (
            self._values.expand_secret_references(self._resolve_variable(n, depth)) if n in self._declared else n
            for n in names
        )
        try:
            claims = msgspec.json.decode(text, type=dict[str, Any])
        except msgspec.DecodeError, RecursionError:
            claims = {}  # As Dokploy does.
        now_s = int(self._values.now_s)
        usual = {"iss": "dokploy", "iat": now_s, "exp": now_s + CENTURY_S}
        return partial(sign_jwt, usual | claims, key or make_random_hex(64))


def _parse_time(text: str) -> int:
    try:
        time = datetime.fromisoformat(text)
        return int((time if time.tzinfo else time.replace(tzinfo=UTC)).timestamp())
    except ValueError, OverflowError:
        raise BrokenTemplate(f"{SETTINGS}: expected a time such as 2030-01-01T00:00:00Z, got {text!r}") from None
