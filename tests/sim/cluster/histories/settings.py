"""A setting stays until the user undoes it. The services have it, or the status says that they do not."""

from collections.abc import Iterator
from typing import Any

import trio

from tests.sim.cluster.histories.project import DATABASES, EXTENSIONS, STACK, WRONG
from tests.sim.cluster.histories.record import Change, Container, Key, Record, Value
from tests.sim.cluster.histories.saved import FLAVOR, KEY, Values, list_keys, list_possible_values
from tests.sim.cluster.histories.user import User

COMMON_VALUES = ("postgres", "data", "shop", "redis")
"""These occur in the paths, commands, images and URLs of services that do not use the variable."""
_KINDS = ("variable", "secret", "domain", "stack-variable", "stack-secret", "database", "postgres")
_KINDS += ("field", "build", "port", *EXTENSIONS)
CHOICES = (
    *_KINDS,
    *_KINDS,
    *(f"no-{each}" for each in _KINDS),
    "stack-secret-value",
    f"stack-variable {WRONG}",
    *(f"stack-secret {each}" for each in (WRONG, *COMMON_VALUES)),
)
"""The arguments of `set`: a kind, and perhaps a value. `no-` unsets; `stack-secret-value` leaves out `--secret`."""


def make_change(record: Record, service: str, kind: str, text: str = "") -> Change:
    text = text or (str(5000 + len(record.operations)) if kind == "port" else f"value-{len(record.operations)}.example")
    is_removal, kind = kind.startswith("no-"), kind.removeprefix("no-")
    key = {
        "variable": Key("variable", "MODE", service),
        "secret": Key("variable", "TOKEN", service),
        "stack-variable": FLAVOR,
        "port": Key("variable", "PORT"),
        "stack-secret": KEY,
        "stack-secret-value": KEY,
        "domain": Key("domain", text, service),
        "database": Key("database", "redis"),
        "postgres": Key("database", "pg"),
        "field": Key("field", "hostname", service),
        "build": Key("build", "build_command"),
        **{name: Key("extension", name) for name in EXTENSIONS},
    }[kind]
    if is_removal and kind == "domain":
        key = next((each for each in reversed(list_keys(record)) if each.kind == "domain"), key)
    is_secret = None if kind == "stack-secret-value" else kind.endswith("secret")
    text = {"variable": text, "field": text, "build": text, "extension": service}.get(key.kind, "")
    return Change(key, None if is_removal else text, is_secret, trio.current_time())


def make_request(change: Change, *, has_port: bool) -> dict[str, Any]:
    key, is_removal = change.key, change.text is None
    if key.kind == "database":
        database = {"spec": None} if is_removal else {"database": {"engine": DATABASES[key.name].engine}}
        return {"services": {key.name: database}}
    if key.kind == "field":
        return {"services": {key.service: {"unset": [key.name]} if is_removal else {"patch": {key.name: change.text}}}}
    if key.kind == "build":
        return {"build": {key.name: change.text}}
    if key.kind == "extension":
        added = {"extends": change.text, "patch": {"args": ["worker"], **EXTENSIONS[key.name]}}
        return {"services": {key.name: {"spec": None} if is_removal else added}}
    if key.kind == "domain":
        # Without HTTPS, because a certificate rightly outlives its domain.
        route = {"domain": key.name, "tls": "off", "allow_from": ["10.0.0.0/8"]}
        route |= {} if has_port else {"redirect": "https://example.com"}
        return {"services": {key.service: {"remove_routes": [key.name]} if is_removal else {"routes": [route]}}}
    body = {"variables": {key.name: None if is_removal else {"value": change.text, "secret": change.is_secret}}}
    return body if key.service is None else {"services": {key.service: body}}


async def find_lost_setting(user: User, stack: dict[str, Any]) -> tuple[str, str] | None:
    """`stack` is the status of a settled stack, which may be down or have failed."""
    record = user.record
    if not (keys := list_keys(record)):
        return None
    if (response := await user.get(f"/stacks/{STACK}/settings", consistent="true")) is None:
        return "settings-hold", "the stack's settings cannot be read"
    listed, saved = _map_listed(response), dict[Key, Values]()
    for key in keys:
        possible = list_possible_values(record, key, trio.current_time())
        saved[key] = {each for each in possible if _hide(each) == listed.get(key)}
        if not saved[key]:
            return "settings-hold", f"{key} should be {_describe(possible)}, but is {_describe({listed.get(key)})}"
    unapplied = stack.get("unapplied", ())
    for web in (each for each in record.list_running("web") if each.is_serving):
        for key, found in _list_found(record, web, saved):
            if found not in {each and each.text for each in saved[key]} and not _is_reported(unapplied, key, web):
                return "settings-arrive", f"{key} is {_describe(saved[key])}, but {web} has {found!r}"
    # The manual: a stack without services keeps its settings for its first deploy.
    if stack["services"] and (domains := [key for key in keys if key.kind == "domain"]):
        served = await _list_guarded_domains(user)
        named = {each["name"] for each in unapplied}
        for key in (key for key in domains if (key in served) != (key in listed) and key.name not in named):
            facts = "served, but not saved" if key in served else "saved, but not served"
            return "settings-arrive", f"{key} is {facts}, and the status does not name it"
    return None


async def find_stale_extension(user: User, stack: dict[str, Any]) -> tuple[str, str] | None:
    """A worker or cron job has the image and variables of its parent, and exists only while it is saved."""
    if not any(key.kind == "extension" for key in list_keys(user.record)):
        return None
    settings = await user.get(f"/stacks/{STACK}/settings", consistent="true") or {"services": ()}
    parents = {each["name"]: each["extends"] for each in settings["services"]}
    for name, fields in EXTENSIONS.items():
        own = await user.get(f"/{'jobs' if fields else 'apps'}/{name}", namespace=STACK)
        own, parent = own and own.get("spec", own), parents.get(name)
        parent = parent and await user.get(f"/apps/{parent}", namespace=STACK)
        code = [each and (each["image"], each["env"]) for each in (own, parent)]
        is_reported = any(each["kind"] in ("update", "setting") for each in stack["unapplied"])
        if code[0] != code[1] and not is_reported:
            return "settings-arrive", f"{name} has {code[0]}, but the service that it extends has {code[1]}"
    return None


def _map_listed(response: dict[str, Any]) -> dict[Key, Value]:
    variables = (each for each in response["variables"] if each["source"] in ("setting", "secret"))
    routes = (each for each in response["routes"] if each["source"] == "setting")
    return {
        **{Key("variable", it["name"], it["service"]): Value(it["value"] or "", it["secret"]) for it in variables},
        **{Key("domain", each["route"]["domain"], each["service"]): Value("") for each in routes},
        **{Key("build", name): Value(text) for name, text in response["build"].items()},
        **{Key("database", each["name"]): Value("") for each in response["databases"]},
        **{Key("extension", it["name"]): Value(it["extends"]) for it in response["services"] if it["extends"]},
        **{
            Key("field", each["field"], service["name"]): Value(each["value"])
            for service in response["services"]
            for each in service["fields"]
            if not service["extends"]
        },
    }


def _list_found(record: Record, web: Container, saved: dict[Key, Values]) -> Iterator[tuple[Key, str | None]]:
    """Yield what a container has of each setting. A database counts as "" if its URL works."""
    environment = web.process.read_environment()
    for key in saved:
        if key.kind == "variable" and key.service in (None, web.service):
            yield key, environment.get(key.name) or None
        elif key.kind == "field" and key.service == web.service:
            yield key, web.process.spec.hostname if "." in (web.process.spec.hostname or "") else None
        elif key.kind == "database":
            database, url = DATABASES[key.name], environment.get(DATABASES[key.name].variable)
            if key.name == "redis" and (broker := environment["BROKER"] or None) != url:
                # The files name the database's variable.
                url = f"{url}, and BROKER={broker}"
            yield key, "" if url == database.url.format(record.database_passwords.get((STACK, key.name))) else url


async def _list_guarded_domains(user: User) -> set[Key]:
    apps = [
        await user.get(f"/apps/{each['name']}", namespace=STACK) for each in await user.list("/apps", namespace=STACK)
    ]
    routes = ((app["name"], route) for app in apps if app for route in app.get("routes", ()))
    return {Key("domain", route["domain"], name) for name, route in routes if route.get("allow_from")}


def _is_reported(unapplied: list[dict[str, Any]], key: Key, web: Container) -> bool:
    def names(each: dict[str, Any]) -> bool:
        if each["kind"] == "update":
            return each["service"] == web.service
        return key.name in (each["name"], each["service"]) or _is_unnamed(each)

    return any(map(names, unapplied))


def _is_unnamed(unapplied: dict[str, Any]) -> bool:
    """The cluster knows only that there are newer settings, if no deploy has read them."""
    return (unapplied["kind"], unapplied["name"]) == ("setting", "")


def _hide(value: Value | None) -> Value | None:
    return Value("", is_secret=True) if value and value.is_secret else value


def _describe(values: Values) -> str:
    texts = ("unset" if each is None else f"{'secret ' * each.is_secret}{each.text or 'set'}" for each in values)
    return " or ".join(sorted(texts))
