"""API routes to get and change a stack's settings, and to get the variables for interpolating its files."""

from msgspec import Struct

from api.deploy_engine.settings.patch import StackSettingsChange
from api.deploy_engine.settings.store import load_settings_for_next_deploy
from api.dispatch.call import Call, raise_for_problems
from api.formats.compose.files import ComposeFiles
from api.formats.compose.loader.built_images import GENERATED_MARKER
from api.http.responses import Response
from api.resources.route import Route
from api.routes.stacks import parse_stack_name, require_visible_stack_apps
from api.stacks.compose_deploy import StackAnswer
from api.stacks.settings.view import StackSettingsAnswer, describe_settings
from api.stacks.source.stored_files import load_files
from api.views.stack import LABEL
from consensus.authorization.access import VIEW_ENV, Access, RequiredPermission
from consensus.model.build_settings import BaseImages, BuildSettings
from consensus.model.database_connection_errors import URL_ENGINES
from consensus.model.namespace import strip_namespace
from consensus.model.setting import read_settings_section
from consensus.model.stack_build_settings import DeployedBuild, StackBuild
from consensus.queries.deploys.git_stacks import find_stack_pipeline
from consensus.queries.deploys.stack_deploys import find_newest_settings_version, find_row_by_name
from consensus.queries.volumes.data_transfers import list_mounted_paths
from consensus.store.tables import list_rows_by_label
lazy from api.formats.detection.runtime_versions import read_versions
lazy from api.stacks.settings_change import change_settings


class StackVariablesAnswer(Struct, frozen=True):
    """The values that a client interpolates into a stack's files.

    Secret values are returned as references, which nodes expand.

    Attributes:
        database_variables: the variables of the databases added with `hivemind database add`. They have lower
            precedence than `variables`, and are not part of ``.env``. A variable named ``HIVEMIND_DB__`` plus a name is
            the fallback for references to that name that have no value and no default.
        base_images: those of `all_base_images` that version 0.8.0 has.
        has_own_files: whether the stack has services defined in user-written files, as opposed to generated ones.
        unset_database_urls: the conventional database URL variables that no setting provides. Empty after the first
            deploy of the files, because a running app may not need them.
        build: the stack's build settings.
        build_secrets: the values for `build.secrets`, in the same form as `variables`.
        all_base_images: the `builds.*` cluster settings, which generated Dockerfiles use.
        deployed: the facts about the running generated project. A new preview has its stack's.
    """

    variables: dict[str, str]
    base_images: BuildSettings = BuildSettings()
    has_own_files: bool = False
    database_variables: dict[str, str] = {}
    unset_database_urls: list[str] = []
    build: StackBuild = StackBuild()
    build_secrets: dict[str, str] = {}
    all_base_images: BaseImages = BaseImages()
    deployed: DeployedBuild = DeployedBuild()


async def get_stack_settings(call: Call) -> Response:
    """Get the variables, routes and other settings of a stack, each with its source. Secret values are null."""
    name = call.path["stack_name"]
    exists = find_newest_settings_version(call.state, name) or find_stack_pipeline(call.state, name) is not None
    if not (call.identity.get_allowed_namespaces(VIEW_ENV).holds(name) and exists):
        require_visible_stack_apps(call)
    call.identity.authorise_in_namespace(VIEW_ENV, name)
    return Response(await describe_settings(call, name))


async def update_stack_settings(call: Call) -> Response:
    """Update the settings of a stack, and deploy the change atomically.

    Settings persist across all later deploys. This deploy reuses the running source and images. If the stack does not
    exist yet, its first deploy applies the settings. Build settings are only stored, and take effect with the next
    build.
    """
    body = await call.decode_body(StackSettingsChange)
    name = parse_stack_name(call.path["stack_name"])
    raise_for_problems(body.problems())
    for need in (VIEW_ENV, RequiredPermission(Access.OPERATE, "apps:update")):
        call.identity.authorise_in_namespace(need, name)
    return Response(await change_settings(call, name, body))


async def get_stack_variables(call: Call) -> Response:
    """Get the variables to interpolate into a stack's files before a deploy. An unknown stack has none."""
    name = parse_stack_name(call.path["stack_name"])
    if not call.identity.get_allowed_namespaces(VIEW_ENV).holds(name):
        require_visible_stack_apps(call)
    call.identity.authorise_in_namespace(VIEW_ENV, name)
    settings, images = (
        load_settings_for_next_deploy(call, name),
        read_settings_section(call.state.settings, BaseImages),
    )
    members = [app.spec.name for app in list_rows_by_label(call.state, "apps", name, LABEL, name)]
    members += [job.spec.name for job in list_rows_by_label(call.state, "jobs", name, LABEL, name)]
    has_own_files = not settings.added_services.issuperset(map(strip_namespace, members))
    given = {*settings.all_variables, *(each.variable for each in settings.databases.values())}
    given.update(key for each in settings.services.values() for key in each.variables)
    unset = [] if has_own_files else [key for key in URL_ENGINES if key not in given]
    files = await load_files(call, name) if has_own_files else None
    if files is not None:
        has_own_files = not files.file.startswith(GENERATED_MARKER)
    # Older clients would pass a database's password on to every service that reads `.env`.
    variables, of_databases = settings.interpolation_variables, settings.database_variables
    own = {key: text for key, text in variables.items() if key not in of_databases or key in settings.all_variables}
    return Response(
        StackVariablesAnswer(
            own,
            images.omit_newer_fields(),
            has_own_files,
            of_databases,
            unset,
            settings.build,
            settings.build_secrets,
            images,
            await _describe_deployed_build(call, name, files),
        )
    )


async def _describe_deployed_build(call: Call, stack: str, files: ComposeFiles | None) -> DeployedBuild:
    if files is None and (preview := call.state.previews.get(stack)) is not None:
        files = await load_files(call, preview.stack)
    summary = files.file.partition("\n")[0] if files and files.file.startswith(GENERATED_MARKER) else ""
    web = find_row_by_name(call.state, "apps", stack, "web")
    paths = list_mounted_paths(web.spec) if web else []
    return DeployedBuild(runtimes=read_versions(summary), volume_paths=paths)


ROUTES = (
    Route(
        method="GET",
        path="/stacks/{stack_name}/settings",
        access=Access.SELF,
        handler=get_stack_settings,
        answer=StackSettingsAnswer,
    ),
    Route(
        method="PATCH",
        path="/stacks/{stack_name}/settings",
        access=Access.SELF,
        handler=update_stack_settings,
        body=StackSettingsChange,
        answer=StackAnswer,
        batchable=False,
        replicated=False,
    ),
    Route(
        method="GET",
        path="/stacks/{stack_name}/variables",
        access=Access.SELF,
        handler=get_stack_variables,
        answer=StackVariablesAnswer,
    ),
)
