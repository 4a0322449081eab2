"""Finds the domains, URLs and placeholders in an app catalog template that will not work unchanged."""

import re
from collections.abc import Iterator, Mapping

from api.deploy_engine.model.desired_state import DesiredObjects
from api.stacks.catalog.values import TemplateValues, is_within_domain
from consensus.model.http_route import OFF

_ORIGIN = re.compile(r"\b(?P<scheme>https?|wss?)://(?:[^\s/@,;]*+@)?(?P<host>[\w.-]++)(?::(?P<port>[0-9]+))?")
_BROKEN_URL = re.compile(r"(?:http|ws)s?://(?:[:/]|\Z|https?://)")
_PLACEHOLDER = re.compile(
    r"(?<![a-z])(?:change[-_ ]?(?:me|this)|replace[-_ ]?(?:me|this|with)|your-?domain)|(?:\A|[/@])your[-_]"
    r"|(?:\A|//)<[a-z]++[-_ ][a-z_ -]++>|\A\$\{[\w:]++\}\Z",
    re.IGNORECASE,
)
_EXAMPLE_HOST = re.compile(r"(?:\A|://)((?:[\w-]++\.){0,8}example\.(?:com|org|net))(?![\w.-])")


def list_template_problems(wanted: DesiredObjects, values: TemplateValues, hints: Mapping[str, str]) -> list[str]:
    """Return a warning for each problem. `hints` maps a route's host to advice on how to move it."""
    routes = [route for app in wanted.apps.values() for route in app.routes]
    routed = {route.domain for route in routes}
    problems = [
        f"route {host} is outside your domain: {hints.get(host, 'change it in the compose file unless you own it')}"
        for host in sorted(routed - set(values.plain.values()))
        if not is_within_domain(host, values.domain)
    ]
    problems += [f"route http://{each.domain} is not HTTPS" for each in routes if each.tls == OFF]
    for app in wanted.workloads:
        for name, text in app.env.items():
            problems += [f"variable {name}: {each}" for each in _list_variable_value_problems(text, values, routed)]
        command = " ".join([*(app.command or ()), *(app.args or ())])
        problems += [f"command of {app.name}: {each}" for each in _check_urls(command, values.domain, routed)]
    for name, config in wanted.configs.items():
        problems += [f"config {name}: {each}" for each in _check_urls(config.content or "", values.domain, routed)]
    return list(dict.fromkeys(problems))


def _list_variable_value_problems(text: str, values: TemplateValues, routed: set[str]) -> Iterator[str]:
    """Yield the problems with a variable's value. The messages omit the value, which may be a password."""
    yield from _check_urls(text, values.domain, routed)
    if text in values.hosts and text not in routed and text != values.domain:
        yield f"{text} has no route"
    if _BROKEN_URL.match(text):
        yield "its URL has no valid host"
    examples = (host for host in _EXAMPLE_HOST.findall(text) if host not in routed)
    if _PLACEHOLDER.search(text) or any(not is_within_domain(host, values.domain) for host in examples):
        yield "its value looks like a placeholder; set your own"


def _check_urls(text: str, domain: str, routed: set[str]) -> Iterator[str]:
    for scheme, host, port in _ORIGIN.findall(text):
        origin = f"{scheme}://{host}{f':{port}' if port else ''}"
        if host not in routed and not (domain and (is_within_domain(host, domain) or host.endswith(f"-{domain}"))):
            continue
        if scheme in ("http", "ws"):
            yield f"{origin} is not HTTPS, so browsers may block it"
        if host not in routed or port not in ("", "80" if scheme in ("http", "ws") else "443"):
            yield f"{origin} has no route"
