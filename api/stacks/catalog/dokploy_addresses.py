"""Adapts the addresses in a Dokploy template to the user's domain and to HTTPS.

Dokploy generates its own subdomain and serves it over plain HTTP, and its templates rely on both.
"""

import re
from functools import partial

from api.compose_syntax.errors import ComposeError
from api.compose_syntax.interpolation import interpolate
from api.stacks.catalog.project_draft import ProjectDraft
from api.stacks.catalog.values import TemplateValues, is_within_domain
from consensus.encoding.expansion_limits import ExpansionBudget, get_expansion_budget

_EXAMPLE_HOST = re.compile(r"(?:([\w.-]+)\.)?(?:your-?domain|example)\.(?:com|org|net)")
_VARIABLE = r"\$\{\w++[^${}]*+\}|\$\w++"
_ORIGIN = re.compile(
    rf"(?<![a-z$])(?P<scheme>(?:http|ws)s?(?:{_VARIABLE})?|{_VARIABLE})://"
    rf"(?P<host>(?:[\w.-]*+(?:{_VARIABLE}))|[\w.-]++)(?P<port>:(?:[0-9]++|{_VARIABLE}))?+(?!:)"
)
_SECURE = {"http": "https", "https": "https", "ws": "wss", "wss": "wss"}


def move_routes_to_user_domain(layout: ProjectDraft, values: TemplateValues) -> None:
    """Move routes such as ``web-DOMAIN`` and ``web.yourdomain.com`` under the user's domain.

    Such hosts may belong to someone else.
    """
    hosts = dict.fromkeys(host for host, _ in layout.routes)
    taken, moves = {*hosts, *values.hosts}, {}
    chosen = {*values.hosts, *(values.plain.get(name) for name in values.variables)}
    domain = values.shown_domain
    for host in hosts:
        example = _EXAMPLE_HOST.fullmatch(host)
        if host in chosen or is_within_domain(host, values.domain) or (values.hosts and is_within_domain(host, domain)):
            continue
        if host.endswith(f"-{domain}"):
            label = host.removesuffix(f"-{domain}")
        elif example and values.request_optional_domain():
            label = example[1] or "app"
        else:
            continue
        variable, new = f"{label}_domain", f"{label}.{domain}" if domain in taken else domain
        if new in taken or variable in values.variables:
            continue
        taken.add(new)
        # An installed stack may have DNS records and users at the old name.
        moves[host] = values.resolve_user_variable(variable, host if host in values.installed.hosts else new)
        layout.hints[host] = f"`--set {variable}={new}` moves it"
    if moves:
        layout.routes = {(moves.get(host, host), path): port for (host, path), port in layout.routes.items()}

        def move(found: re.Match[str]) -> str:
            return get_expansion_budget().spend_text(moves[found[0]]) if found[0] in moves else found[0]

        layout.transform_strings(partial(re.compile(r"\w[\w.-]*").sub, move))


def rewrite_urls_to_https(layout: ProjectDraft, values: TemplateValues) -> None:
    """Rewrite the stack's public URLs to HTTPS without the container's port, since browsers block mixed content."""
    variables, allowance = dict(layout.variables), ExpansionBudget("variables")
    hosts = {*values.hosts, *(host for host, _ in layout.routes)}

    def resolve(text: str) -> str:
        try:
            return interpolate(text, variables, allowance=allowance)
        except ComposeError:
            return text  # A config file has its own syntax, and the loader reports errors in the compose file.

    ports = (each for name in layout.services for each in layout.get_list_field_of_service(name, "ports"))
    mappings = (f"{each.get('published')}:" if isinstance(each, dict) else str(each) for each in ports)
    published = {part for each in mappings for part in resolve(each).split(":")[:-1]}

    def change(found: re.Match[str]) -> str:
        scheme, host, port = resolve(found["scheme"]), resolve(found["host"]), resolve(found["port"] or "")[1:]
        if scheme not in _SECURE or host.partition("/")[0] not in hosts:
            return found[0]
        # Leave other ports alone: the route does not serve them, and a published port works unchanged.
        if found["port"] and (port in published or port not in ("80", layout.routes.get((host, "")))):
            return found[0]
        return f"{found['scheme'] if scheme == _SECURE[scheme] else _SECURE[scheme]}://{found['host']}"

    layout.transform_strings(partial(_ORIGIN.sub, change))
