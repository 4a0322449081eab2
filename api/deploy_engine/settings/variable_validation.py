"""Validates stack variables that refer to other variables, or that shadow a database's URL variable."""

import re
from collections.abc import Iterator, Mapping

from api.deploy_engine.settings.patch import StackSettingsChange, VariableChange, VariableChanges
from api.http.errors import Conflict, InvalidRequest
from consensus.model.database_variables import (
    DATABASE_PREFIX,
    FALLBACK_PREFIX,
    expand_variable_references,
    list_referenced_variables,
    look_up,
)
from consensus.model.stack_settings import StackSettings

_LOCAL_DATABASE = re.compile(r"\Z|[/.]|sqlite|file:|(localhost|127\.0\.0\.1|\[::1\])([:/]|\Z)")
"""Matches a located database that is a file, or is in the client's own container."""


def uses_newer_variable_fields(body: StackSettingsChange) -> bool:
    """Return whether the request uses a field that older nodes would ignore in the stored settings."""
    changes = (each for _, variables in _list_variable_changes(body) for each in variables.values())
    flagged = any(isinstance(each, VariableChange) and (each.expand or each.override_database) for each in changes)
    return flagged or any(each.database and each.database.applies_password for each in body.services.values())


def check_variable_references(body: StackSettingsChange, present: StackSettings, changed: StackSettings) -> None:
    """Check that all references between variables resolve after the change.

    Raises `InvalidRequest` if a new value refers to an unknown variable, and `Conflict` if the change would break an
    existing reference.
    """
    before = set(_list_unresolved_references(present))
    for service, name, unknown in _list_unresolved_references(changed):
        place = f"services.{service}.variables.{name}" if service else f"variables.{name}"
        if name in dict(_list_variable_changes(body)).get(service, ()):
            known = [key.removeprefix(FALLBACK_PREFIX) for key in changed.database_variables][:30]
            raise InvalidRequest(
                f"{place}: expected the name of a stack variable that is not expanded itself, or of an added database's"
                f" variable ({', '.join(known) or 'the stack has none'}), got {unknown[:80]!r}"
            )
        if (service, name, unknown) not in before:
            raise Conflict(f"{place}: it names {unknown}, which would be gone or expanded; change or unset it first")
    for service, variables in _list_variable_changes(body):
        own = changed.get_service(service).variables if service else changed.variables
        for name in (name for name in variables if name in own and own[name].expands and own[name].is_secret):
            raise InvalidRequest(f"variables: {name} is secret, and cannot be expanded; set it with --no-secret")
    urls = {each.variable for each in changed.databases.values()}
    for name, given in body.variables.items():
        if isinstance(given, VariableChange) and given.override_database and name not in urls:
            expected = ", ".join(sorted(urls)) or "the stack has none"
            raise InvalidRequest(f"variables.{name}.override_database: expected a database's variable ({expected})")


def check_database_overrides(body: StackSettingsChange, present: StackSettings, changed: StackSettings) -> None:
    """Raise `Conflict` if a variable that replaces a database's URL would move its clients without being meant to.

    An imported ``.env`` often has a developer's URL. So only a request for that variable alone, with a remote server,
    may name another database without `override_database`.
    """
    for name, given in body.variables.items():
        is_explicit = isinstance(given, VariableChange) and given.override_database is not None
        if given is None or is_explicit or not changed.variables[name].overrides_database:
            continue
        old, new = (_locate_database(each, name) for each in (present, changed))
        if old != new and (len(body.variables) > 1 or _LOCAL_DATABASE.match(new)):
            raise Conflict(
                f"variables.{name}: the new value would move the services to another database. Leave it out, or set it"
                " with `hivemind env set --override-database`"
            )


def _locate_database(settings: StackSettings, name: str) -> str:
    """Return a variable's URL without its scheme, credentials and options."""
    variable = settings.variables[name]
    url = variable.value
    if variable.expands:
        url = expand_variable_references(url, settings.referenceable_variables)
    return (url.partition("://")[2] or url).rpartition("@")[2].partition("?")[0]


def _list_variable_changes(body: StackSettingsChange) -> Iterator[tuple[str, VariableChanges]]:
    """Yield each service with its changed variables. "" stands for the stack-level variables."""
    yield "", body.variables
    yield from ((name, each.variables) for name, each in body.services.items())


def _list_unresolved_references(settings: StackSettings) -> Iterator[tuple[str, str, str]]:
    """Yield (service, variable, referenced name) for each reference that has no value."""
    scopes: list[tuple[str, Mapping[str, str]]] = [("", settings.referenceable_variables)]
    known = settings.interpolation_variables
    for service, variables in (*scopes, *((name, known) for name in settings.services)):
        for name, each in (settings.get_service(service).variables if service else settings.variables).items():
            for other in list_referenced_variables(each.value) if each.expands else ():
                # The files would see another expanded variable, and not the database's URL of that name.
                is_hidden = not service and other != name and other in settings.variables and other not in variables
                if is_hidden or look_up(other, variables) is None:
                    yield service, name, other


def warn_of_database_url_conflicts(body: StackSettingsChange, rendered: StackSettings) -> Iterator[str]:
    """Yield a warning for each new stack variable that has the name of a database's URL variable.

    The services that connect to the database keep getting the database's URL instead of the new value. `rendered` must
    have its `hidden` field filled in.
    """
    for database, added in rendered.databases.items():
        clients = [name for name in sorted(rendered.hidden) if database in rendered.get_database_connections(name)]
        if clients and body.variables.get(added.variable) is not None:
            yield (
                f"{added.variable} stays the URL of database {database} in {', '.join(clients)}; to replace it, repeat"
                " `hivemind env set` with --override-database, or with --service for one service"
            )
    for name in (name for name, given in body.variables.items() if given and name.startswith(DATABASE_PREFIX)):
        yield f"{name} only fills references, and changes no database; `hivemind database password` changes a password"


def warn_of_service_variables(body: StackSettingsChange, changed: StackSettings) -> Iterator[str]:
    """Yield a warning for each changed stack variable that services do not get, because they have their own."""
    own = {service: variables for service, variables in _list_variable_changes(body) if service}
    for name in (name for name, given in body.variables.items() if given is not None):
        keepers = (service for service, each in changed.services.items() if name in each.variables)
        for service in sorted(each for each in keepers if name not in own.get(each, ())):
            yield f"{service} keeps its own value of {name}; to change that too, repeat it with --service {service}"
