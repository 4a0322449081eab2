"""How to connect to a stack's added database, and its URL."""

from __future__ import annotations

from msgspec import Struct

from api.admission.host_access.programs import authorise_entry, authorise_power
from api.deploy_engine.database_specs import ENGINE_LABEL
from api.deploy_engine.settings_store import translate_unavailable
from api.dispatch.call import Call
from api.http.errors import NotFound
from api.http.responses import Response
from api.resources.route import Route
from api.resources.subject import Subject
from api.views.database_commands import DatabaseCommand, choose_local_port, list_commands
from consensus.model.added_database import find_added_volume, name_password
from consensus.model.app import App
from consensus.model.database_logins import LOGINS, Engine
from consensus.model.namespace import short
from consensus.model.secret import Secret
from consensus.queries.database_passwords import find_following_server, list_outdated_apps
from consensus.queries.new_versions import find_new_versions
from consensus.queries.stack_deploys import find_row, list_replicas
from consensus.rights.access import Access


class DatabaseLoginAnswer(Struct, frozen=True, kw_only=True):
    """How to connect to an added database. It has no password.

    Attributes:
        url: for the stack's services, with ``***`` as the password.
        password_secret: the secret with the password.
        applies_password: whether the server takes each new value of that secret.
        outdated_apps: the apps that still have an older value.
        stuck_apps: those of them that the cluster does not update, because that has failed or they name a version.
        commands: for a POSIX shell on the user's machine.
    """

    name: str
    namespace: str
    engine: Engine
    url: str
    password_secret: str
    applies_password: bool
    outdated_apps: list[str]
    stuck_apps: list[str]
    commands: list[DatabaseCommand]


class DatabaseUrlAnswer(Struct, frozen=True, kw_only=True):
    """The URL of an added database, with its password. `local_url` is for the `port-forward` command of its login."""

    url: str
    local_url: str
    password: str


def _find(call: Call) -> tuple[App, Engine, Secret]:
    """Return the server, its engine and the secret with its password. Raises NotFound."""
    app = call.require_row(call.state.apps, "app_name", "app")
    name, volume = short(app.name), call.state.volumes.get(find_added_volume(app.spec) or "")
    engine = next((each for each in LOGINS if volume is not None and volume.labels.get(ENGINE_LABEL) == each), None)
    if engine is None:
        raise NotFound(f"{name} is not a database from `hivemind database add`")
    return app, engine, find_row(call.state, "secrets", app.spec.namespace, name_password(name))


async def get_database_login(call: Call) -> Response:
    """Get the commands that connect a local client to an added database, and import a dump."""
    app, engine, secret = _find(call)
    name, stack, outdated = short(app.name), app.spec.namespace, list_outdated_apps(call.state, secret)
    answer = DatabaseLoginAnswer(
        name=name,
        namespace=stack,
        engine=engine,
        url=LOGINS[engine].make_url(name, "***"),
        password_secret=short(secret.name),
        applies_password=find_following_server(call.state, secret) is not None,
        outdated_apps=[short(each.name) for each in outdated],
        stuck_apps=[short(each.name) for each in outdated if not (each.rollout or find_new_versions(call.state, each))],
        commands=list_commands(stack, name, engine),
    )
    return Response(answer)


async def get_database_url(call: Call) -> Response:
    """Reveal the URL of an added database, with the password of its server. The audit log records the request."""
    app, engine, secret = _find(call)
    state, name, login = call.state, short(app.name), LOGINS[engine]
    # Whoever may run a command in the server's container can read the password there.
    authorise_power(state, call.author, app.spec, f"database {name}")
    for task in list_replicas(state, app):
        authorise_entry(state, call.author, task, f"database {name}")
    version = next(mount.used_version for mount in app.spec.secrets if mount.name == secret.name) or secret.version
    with translate_unavailable():
        password = call.deps.secret_values.open(state, secret.name, version).decode(errors="replace")
    call.note(f"the password of database {name} was revealed")
    local_url = login.make_url("127.0.0.1", password, choose_local_port(engine))
    return Response(DatabaseUrlAnswer(url=login.make_url(name, password), local_url=local_url, password=password))


_APP = Subject("apps", "app_name")
ROUTES = (
    Route(
        method="GET",
        path="/databases/{app_name}/login",
        access=Access.VIEW,
        permission="apps:read",
        handler=get_database_login,
        owner=_APP,
        answer=DatabaseLoginAnswer,
    ),
    Route(
        method="GET",
        path="/databases/{app_name}/url",
        access=Access.OPERATE,
        permission="containers:exec",
        handler=get_database_url,
        owner=_APP,
        answer=DatabaseUrlAnswer,
    ),
)
