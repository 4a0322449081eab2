"""Converts a Coolify template into a compose project for the app catalog.

A Coolify template is a compose file with a comment header, and with magic variables whose names request generated
values.

Source: ``bootstrap/helpers/{parsers,shared,services,docker}.php`` in coollabsio/coolify.
"""

import re
from collections.abc import Callable, Container, Iterator, Mapping
from functools import partial
from typing import Any, NamedTuple

from api.stacks.catalog.project_draft import (
    ProjectDraft,
    TemplateMetadata,
    list_environment_pairs,
    map_strings,
    split_mount,
)
from api.stacks.catalog.values import (
    CENTURY_S,
    LETTERS,
    TemplateValues,
    make_random_base64,
    make_random_hex,
    make_random_string,
    make_random_username,
    sign_jwt,
)
from consensus.encoding.expansion_limits import spend

_DOMAIN = re.compile(r"SERVICE_(?P<kind>URL|FQDN)_(?P<name>[\w-]+?)(?:_(?P<port>[0-9]+))?")
_USE = re.compile(r"\$\$|\$\{([A-Za-z_]\w*)(?::?([-?+])([^}$]*\}?))?|\$([A-Za-z_]\w*)", re.ASCII)
_SYMBOLS = LETTERS + "!#%*+-=?^_~"
"""The characters of generated passwords. Coolify also uses symbols such as quotes, which break templates' shell
commands.
"""
_SECRETS: Mapping[str, Callable[[], str]] = {
    **{f"BASE64_{size}": partial(make_random_string, size) for size in (32, 64, 128)},
    **{f"REALBASE64_{size}": partial(make_random_base64, size) for size in (32, 64, 128)},
    **{f"HEX_{size}": partial(make_random_hex, size) for size in (32, 64, 128)},
    "PASSWORD_64": partial(make_random_string, 64),
    "PASSWORDWITHSYMBOLS_64": lambda: f"aA1-{make_random_string(60, _SYMBOLS)}",
    "PASSWORDWITHSYMBOLS": lambda: f"aA1-{make_random_string(28, _SYMBOLS)}",
    "PASSWORD": partial(make_random_string, 32),
    "BASE64": partial(make_random_string, 32),
    "REALBASE64": partial(make_random_base64, 32),
}
"""Secret generators, keyed by the word after ``SERVICE_``, longer words first. ``BASE64`` means letters and digits."""
_ROLES = {"SUPABASEANON": "anon", "SUPABASESERVICE": "service_role"}
_KEEPS_PATH = ("appwrite", "appwrite-console", "appwrite-realtime")
"""The services whose routes do not strip the path prefix. Coolify has the same list."""
_ENDPOINTS = {
    "minio": (("MINIO_BROWSER_REDIRECT_URL", "CONSOLE", "9001"), ("MINIO_SERVER_URL", "MINIO", "9000")),
    "logto": (("LOGTO_ENDPOINT", "LOGTO", "3001"), ("LOGTO_ADMIN_ENDPOINT", "ADMIN", "3002")),
    "garage": (
        ("GARAGE_S3_API_URL", "S3", "3900"),
        ("GARAGE_WEB_URL", "WEB", "3902"),
        ("GARAGE_ADMIN_URL", "ADMIN", "3903"),
    ),
}
"""The routes that Coolify adds for an image if a template uses all their variables, as (variable, domain name,
port).
"""
_CHECKED_PORT = re.compile(r"http://(?:localhost|127\.0\.0\.1|0\.0\.0\.0):([0-9]+)")


class _ImplicitRoute(NamedTuple):
    """An entry of `_ENDPOINTS` that applies to a service."""

    service: str
    variable: str
    name: str
    port: str


def read_metadata(text: str) -> TemplateMetadata:
    header = _parse_comment_header(text)
    return TemplateMetadata(
        description=header.get("slogan", ""),
        category=header.get("category", "").partition(",")[0],
        tags=header.get("tags", "").split(","),
        website=header.get("documentation", ""),
        is_ignored=header.get("ignore", "").lower() == "true",
    )


def build_project_draft(name: str, text: str, values: TemplateValues) -> ProjectDraft:
    """Convert the template file `name`, with contents `text`, into a compose project. Raises BrokenTemplate."""
    layout = ProjectDraft(name, text, merges_lists=True)
    for key, service in layout.services.items():
        # This key only hides the service from Coolify's status.
        service.pop("exclude_from_hc", None)
        service.setdefault("restart", "unless-stopped")
        service.setdefault("env_file", ".env")
        service["volumes"] = [
            _convert_mount(layout, mount) for mount in layout.get_list_field_of_service(key, "volumes")
        ]
    declared = list(_extract_domain_variables(layout))
    defaults, required = _find_variable_defaults(layout)
    endpoints = list(_list_implicit_routes(layout, defaults))
    addresses = _add_routes(
        layout, values, declared, endpoints, _parse_comment_header(text).get("port", "").partition(",")[0]
    )
    for variable, url in _add_implicit_routes(layout, values, endpoints, addresses).items():
        defaults[variable] = defaults[variable] or url
    for variable, default in defaults.items():
        if domain := _DOMAIN.fullmatch(variable):
            address = addresses.get(_get_domain_key(domain)) or _choose_hostname(
                values, _get_domain_key(domain), not addresses
            )
            spend(size=len(address))
            layout.variables[variable] = f"https://{address}" if domain["kind"] == "URL" else address
        elif (made := _generate_magic_variable(variable, layout, values)) is not None:
            layout.variables[variable] = made
        elif value := values.resolve_user_variable(
            variable, default or "", is_required=variable in required and not default
        ):
            layout.variables[variable] = value
        elif default is not None:
            layout.variables[variable] = ""
    return layout


def _parse_comment_header(text: str) -> dict[str, str]:
    lines = re.findall(r"^#[ \t]*(\w+):(.*)", text.partition("\nservices:")[0], re.MULTILINE)
    return {key.lower(): value.strip() for key, value in reversed(lines)}


def _convert_mount(layout: ProjectDraft, mount: Any) -> Any:
    """Convert a mount to standard compose syntax, adding its file or volume to `layout`."""
    source, target, mode = split_mount(mount)
    if isinstance(mount, dict) and mount.get("content") is not None:
        # Coolify writes a file with an absolute path to the server. Here, the file stays inside the project.
        source = layout.add_file(source, str(mount["content"]), is_executable=True)
    elif re.fullmatch(r"\w[\w./-]*|\$\{COOLIFY_VOLUME_\w+\}", source):
        if source not in layout.volumes:
            source = re.sub(r"[^a-z0-9]+", "-", source.lower()).strip("-")
            layout.volumes.setdefault(source, None)
    elif not source:
        return mount
    return f"{source}:{target}{f':{mode}' if mode else ''}"


def _add_routes(
    layout: ProjectDraft,
    values: TemplateValues,
    declared: list[tuple[str, re.Match[str], str]],
    endpoints: list[_ImplicitRoute],
    usual_port: str,
) -> dict[str, str]:
    """Add a route for each domain variable that a service declares. Return the domains with their paths, by name."""
    # The main app uses the port in the template's header. Other services may declare its domain variable only to learn
    # its address.
    declared.sort(key=lambda each: (not each[1]["port"], each[1]["port"] != usual_port))
    fitting = (domain for _, domain, _ in declared if domain["port"] in (usual_port, None) or not usual_port)
    main = next(map(_get_domain_key, (*fitting, *(each[1] for each in declared))), "")
    addresses: dict[str, str] = {}
    known_ports = {(each.service, each.name): each.port for each in endpoints}
    for service, domain, path in declared:
        name = _get_domain_key(domain)
        host = _choose_hostname(values, name, name == main)
        if (host, path.rstrip("/")) not in layout.routes:
            port = domain["port"] or known_ports.get((service, name))
            is_main, strips = name == main, service not in _KEEPS_PATH
            port = port or _find_service_port(layout, service, usual_port, is_main=is_main)
            # A fallback for an image that cannot be read. The header's port belongs to the main service.
            checked = [] if is_main else _CHECKED_PORT.findall(str(layout.services[service].get("healthcheck")))
            likely = checked[0] if checked and usual_port not in checked else usual_port
            layout.add_route(
                service,
                host,
                port,
                path,
                strips=strips,
                likely_port=likely,
                has_evidence=bool(usual_port if is_main else checked),
            )
        spend(size=len(host))
        address = host + path.rstrip("/")
        addresses[name] = min(addresses.get(name, address), address, key=len)
    return addresses


def _find_service_port(layout: ProjectDraft, service: str, usual_port: str, *, is_main: bool) -> str:
    """Return the service's own port for a domain that specifies none, or "" to use the image's port."""
    exposed = [str(each).partition("/")[0] for each in layout.get_list_field_of_service(service, "expose")]
    # A setting may have moved the app from the image's port to the header's.
    if is_main and usual_port and (exposed or usual_port in re.findall(r"\w+", str(layout.services[service]))):
        return usual_port
    return usual_port if usual_port in exposed else next(iter(exposed), "")


def _list_implicit_routes(layout: ProjectDraft, used: Container[str]) -> Iterator[_ImplicitRoute]:
    for name, service in layout.services.items():
        repository = re.split("[:@]", str(service.get("image")).rpartition("/")[2])[0]
        endpoints = [_ImplicitRoute(name, *each) for each in _ENDPOINTS.get(repository, ())]
        if all(each.variable in used for each in endpoints):
            yield from endpoints


def _add_implicit_routes(
    layout: ProjectDraft, values: TemplateValues, endpoints: list[_ImplicitRoute], addresses: dict[str, str]
) -> dict[str, str]:
    """Add the routes of `endpoints`, and add their domains to `addresses`. Return their URLs by variable."""
    if endpoints and not values.request_optional_domain():
        layout.warnings.append(f"{endpoints[0].service} has no route: `--domain` gives it one")
        return {}
    urls = {}
    for service, variable, name, port in endpoints:
        # The template may use the name for another port.
        is_taken = name in addresses and layout.routes.get((addresses[name], "")) != port
        key = f"{name}_{port}" if is_taken else name
        if key not in addresses:
            addresses[key] = _choose_hostname(values, key, not addresses)
            layout.add_route(service, addresses[key], port, "")
        urls[variable] = f"https://{addresses[key]}"
    return urls


def _extract_domain_variables(layout: ProjectDraft) -> Iterator[tuple[str, re.Match[str], str]]:
    """Yield (service, variable match, path) for each domain variable that a service declares.

    The service's environment is also changed, so that the variable is later set to the domain's address.
    """
    for name, service in layout.services.items():
        pairs = dict(list_environment_pairs(service.get("environment"), f"services.{name}.environment"))
        for key, value in list(pairs.items()):
            if domain := _DOMAIN.fullmatch(key):
                yield name, domain, value if value and value.startswith("/") else ""
                if not value or value.startswith("/"):
                    del pairs[key]
                    pairs[key.replace("-", "_")] = f"${{{key.replace('-', '_')}}}"
        if pairs:
            service["environment"] = pairs


def _get_domain_key(domain: re.Match[str]) -> str:
    return domain["name"].upper().replace("-", "_")


def _choose_hostname(values: TemplateValues, name: str, is_main: bool) -> str:
    return values.choose_hostname(f"SERVICE_FQDN_{name}", "" if is_main else name)


def _find_variable_defaults(layout: ProjectDraft) -> tuple[dict[str, str | None], set[str]]:
    """Return each variable's default, which applies wherever it is used, and the set of required variables.

    A default is None if compose interpolation has to determine it.
    """
    defaults: dict[str, str | None] = {}
    required: set[str] = set()

    def scan(text: str) -> str:
        for braced, operator, word, bare in _USE.findall(text):
            name, is_whole = braced or bare, word.endswith("}")
            if operator == "?":
                required.add(name)
                # Treat a sentence as compose's error message, and a single word as Coolify's suggested value.
                word = "" if " " in word.strip() else word
            if operator in ("-", "+") and not (operator == "-" and is_whole and "{" not in word):
                defaults[name] = defaults.get(name) or None
            elif name and not defaults.get(name):
                defaults[name] = word.removesuffix("}") or defaults.get(name, "")
        return text

    map_strings(layout.document, scan)
    for name, service in layout.services.items():
        for key, value in list_environment_pairs(service.get("environment"), f"services.{name}.environment"):
            if value is None and re.fullmatch(r"\w+", key, re.ASCII):
                defaults.setdefault(key, None)
    return defaults, required


def _generate_magic_variable(variable: str, layout: ProjectDraft, values: TemplateValues) -> str | None:
    """Generate the value of a magic variable such as ``SERVICE_PASSWORD_DB``; None for other variables."""
    if not variable.startswith("SERVICE_"):
        return None
    rest = variable.removeprefix("SERVICE_")
    word, _, name = rest.partition("_")
    if word == "NAME":
        return next((each for each in layout.services if re.sub(r"\W", "_", each).upper() == name), None)
    if word in ("USER", "LOWERCASEUSER"):
        return values.resolve_generated_variable(variable, partial(make_random_username, 16), is_secret=False)
    if word in _ROLES:
        key, now_s = (
            values.expand_secret_references(_generate_magic_variable("SERVICE_PASSWORD_JWT", layout, values) or ""),
            int(values.now_s),
        )
        claims = {"iss": "supabase", "iat": now_s, "exp": now_s + CENTURY_S, "role": _ROLES[word]}
        return values.resolve_generated_variable(variable, partial(sign_jwt, claims, key))
    make = next((make for kind, make in _SECRETS.items() if f"{rest}_".startswith(f"{kind}_")), None)
    return None if make is None else values.resolve_generated_variable(variable, make)
