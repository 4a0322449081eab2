"""API routes for the connection details and the URL of a database added with `hivemind database add`."""

from msgspec import Struct

from api.admission.host_access.privileged_containers import authorise_container_access, authorise_node_access
from api.deploy_engine.model.database_specs import ENGINE_LABEL
from api.deploy_engine.settings.store import translate_secret_unavailable
from api.dispatch.call import Call
from api.http.errors import NotFound
from api.http.responses import Response
from api.resources.route import Route
from api.resources.subject import RouteTargetRow
from api.views.database_example_commands import DatabaseCommand, choose_local_forwarding_port, list_example_commands
from consensus.authorization.access import Access
from consensus.model.added_database import find_added_database_volume, make_password_secret_name
from consensus.model.app import App
from consensus.model.database_connections import LOGINS, Engine
from consensus.model.namespace import strip_namespace
from consensus.model.secret import Secret
from consensus.queries.deploys.stack_deploys import find_row_by_name, list_desired_replicas
from consensus.queries.rollouts.database_passwords import find_auto_rotating_server, list_apps_with_outdated_password
from consensus.queries.rollouts.secret_and_config_rollouts import find_versions_to_roll_out


class DatabaseLoginAnswer(Struct, frozen=True, kw_only=True):
    """The connection details of a database added to a stack, without its password.

    Attributes:
        url: the URL that the stack's services use, with ``***`` as the password.
        password_secret: the name of the secret that holds the password.
        applies_password: whether the server automatically adopts each new value of that secret.
        outdated_apps: the apps that still have an older password.
        stuck_apps: the outdated apps that the cluster will not update, because the update has failed or they pin a
            version.
        commands: commands to run in a POSIX shell on the user's machine.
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
    """The URL of a database added to a stack, including its password.

    `local_url` is the URL to use while the `port-forward` command from the connection details runs.
    """

    url: str
    local_url: str
    password: str


def _require_stack_database(call: Call) -> tuple[App, Engine, Secret]:
    """Return the database's app, its engine and the secret that holds its password. Raises NotFound."""
    app = call.require_row_named_in_path(call.state.apps, "app_name", "app")
    name, volume = strip_namespace(app.name), call.state.volumes.get(find_added_database_volume(app.spec) or "")
    engine = next((each for each in LOGINS if volume is not None and volume.labels.get(ENGINE_LABEL) == each), None)
    if engine is None:
        raise NotFound(f"{name} is not a database from `hivemind database add`")
    return app, engine, find_row_by_name(call.state, "secrets", app.spec.namespace, make_password_secret_name(name))


async def get_database_login(call: Call) -> Response:
    """Get the connection details of a database added to a stack.

    They include the commands that connect a local client and import a dump.
    """
    app, engine, secret = _require_stack_database(call)
    name, stack, outdated = (
        strip_namespace(app.name),
        app.spec.namespace,
        list_apps_with_outdated_password(call.state, secret),
    )
    answer = DatabaseLoginAnswer(
        name=name,
        namespace=stack,
        engine=engine,
        url=LOGINS[engine].make_url(name, "***"),
        password_secret=strip_namespace(secret.name),
        applies_password=find_auto_rotating_server(call.state, secret) is not None,
        outdated_apps=[strip_namespace(each.name) for each in outdated],
        stuck_apps=[
            strip_namespace(each.name)
            for each in outdated
            if not (each.rollout or find_versions_to_roll_out(call.state, each))
        ],
        commands=list_example_commands(stack, name, engine),
    )
    return Response(answer)


async def get_database_url(call: Call) -> Response:
    """Reveal the URL of a database added to a stack, including its password.

    The request is recorded in the audit log.
    """
    app, engine, secret = _require_stack_database(call)
    state, name, login = call.state, strip_namespace(app.name), LOGINS[engine]
    # Require the same permissions as for exec, since a command in the server's container could read the password
    # anyway.
    authorise_node_access(state, call.author, app.spec, f"database {name}")
    for task in list_desired_replicas(state, app):
        authorise_container_access(state, call.author, task, f"database {name}")
    version = next(mount.used_version for mount in app.spec.secrets if mount.name == secret.name) or secret.version
    with translate_secret_unavailable():
        password = call.deps.secret_values.open(state, secret.name, version).decode(errors="replace")
    call.note(f"the password of database {name} was revealed")
    local_url = login.make_url("127.0.0.1", password, choose_local_forwarding_port(engine))
    return Response(DatabaseUrlAnswer(url=login.make_url(name, password), local_url=local_url, password=password))


_APP = RouteTargetRow("apps", "app_name")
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
