"""API routes to install, upgrade, roll back, test and uninstall Helm releases."""

from collections.abc import Iterator, Sequence
from typing import Any

import trio
from msgspec import Struct, field
from msgspec.structs import replace

from api.deploy_engine.commit.execution import DeployedObject
from api.deploy_engine.model.decrypted import DecryptedValue, DecryptedValues
from api.deploy_engine.model.desired_state import OWNER
from api.dispatch.call import Call
from api.dispatch.resource_routes import make_list_route
from api.formats.helm import masking
from api.formats.helm.chart_sources import ChartSource, render_chart
from api.formats.helm.charts.model import RenderedChart, overlay_values
from api.formats.helm.releases import (
    VIEW_VALUES_PERMISSION,
    Revision,
    find_deployed_revision,
    find_previous_good_revision,
    find_release_secret,
    get_release_name,
    is_change_in_progress,
    list_release_secrets,
    load_revision,
    read_release_progress,
    read_revision_status,
)
from api.http.errors import Conflict, InvalidRequest, NotFound, Timeout
from api.http.parameter import Kind, Parameter
from api.http.responses import Message, Response
from api.resources.listing import ListEndpointSpec
from api.resources.name_resolution import get_read_permission
from api.resources.resource_type import ReadContext, ResourceType
from api.resources.route import Route
from api.routes.helm_charts import NAMESPACE
from api.specs.stored_input_guard import limit_to_author_permissions
from api.stacks.source.stored_variables import list_secret_variables
from consensus.authorization.access import VIEW_ENV, Access
from consensus.encoding.timestamp import format_utc
from consensus.model.address_validation import without_credentials
from consensus.model.namespace import DEFAULT, Name, strip_namespace
from consensus.model.secret import Secret
from consensus.model.secret_and_config_versions import HELM_KIND, make_version_row_key
from consensus.model.sizes_and_durations import Duration, duration_s
from consensus.queries.namespace_authorization import make_namespace_lookup
from consensus.store.name_resolution import find_or_make_row_key
from consensus.store.state import State
from consensus.store.tables import list_rows_by_label
lazy from api.formats.helm import secret_redaction
lazy from api.formats.helm.hooks import Hook, is_hook, list_hooks
lazy from api.formats.helm.resource_policy import find_leftover_secrets
lazy from api.stacks.release_changes import ChangeOptions, ReleaseChange

_RESPONSE_WAIT_S = 25.0
"""How long a request waits for hooks before it responds. Proxies often cut connections after 30 or 60 s."""


class HelmReleaseItem(Struct, frozen=True, kw_only=True):
    """A Helm release: a chart that was installed under a name.

    Attributes:
        status: deployed or failed; or, while its hooks run, pending-install, pending-upgrade, pending-rollback,
            uninstalling or testing.
        revision: the revision number, which increases with each upgrade and rollback.
    """

    name: str
    namespace: str
    chart: str
    version: str
    status: str
    revision: int
    updated: str


class HelmHook(Struct, frozen=True, kw_only=True):
    """A hook of a chart.

    Attributes:
        events: the events at which it is created, such as ``post-install`` or ``test``.
        status: the status of its job's last run; "" if it has not run, or if its job was deleted.
        run_id: the ID of that run, whose log is available from the job `name`.
    """

    name: str
    kind: str
    events: list[str]
    weight: int
    status: str
    run_id: str | None
    started_at: str | None
    finished_at: str | None


class HelmReleaseDetail(HelmReleaseItem, frozen=True, kw_only=True):
    """A release, with the details of one of its revisions.

    Attributes:
        values: the user-supplied values. The values of the release's Secrets appear as ``<hidden>``, also in `notes`
            and `objects`. An upgrade that sends this placeholder keeps the stored value.
        objects: the chart's Kubernetes objects, including its hooks.
        revisions: the numbers of the retained revisions.
        description: the user's description, or else the action that created the revision.
        message: why the last change failed, with the last log lines of its hook.
        apps: what the newest revision did to each of the release's apps.
    """

    app_version: str
    values: dict[str, Any]
    notes: str
    objects: list[dict[str, Any]]
    revisions: list[int]
    description: str
    message: str
    hooks: list[HelmHook]
    apps: list[DeployedObject]


class HelmChangeBody(ChartSource, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A chart, and the options for installing it.

    Attributes:
        decrypted: the parts of `values` that came from encrypted files.
        description: a description for the release's history.
        hooks: whether to run the chart's hooks.
        timeout: the timeout for each hook.
        wait: whether to wait until the apps are ready before running the post-hooks.
        detach: whether to respond as soon as the first hook has started. Otherwise, the request waits up to 25 seconds.
        dry_run: whether to return the changes without making them.
    """

    values: dict[str, Any] = field(default_factory=dict)
    decrypted: DecryptedValues = field(default_factory=list)
    description: str = ""
    hooks: bool = True
    timeout: Duration = "5m"
    wait: bool = False
    detach: bool = False
    dry_run: bool = False


class HelmReleaseBody(HelmChangeBody, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A chart to install as the release `name`. `namespace` defaults to the query's, or else to `default`."""

    name: Name
    namespace: Name | None = None


class HelmUpgradeBody(HelmChangeBody, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The new chart and values for a release. If no values are given, the release keeps its current ones.

    Attributes:
        reuse_values: whether `values` are merged over the release's current values, rather than only over the chart's
            defaults.
        reset_values: whether to discard the release's values if none are given.
    """

    reuse_values: bool = False
    reset_values: bool = False


class HelmRollbackBody(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The revision to roll back to, by default the last successful one. The other fields are as for an upgrade."""

    revision: int | None = None
    hooks: bool = True
    timeout: Duration = "5m"
    wait: bool = False
    detach: bool = False
    dry_run: bool = False


class HelmTestBody(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A request to run a release's tests.

    Attributes:
        names: the names of the test hooks to run. Defaults to all.
        timeout: the timeout for each test.
        detach: whether to respond as soon as the first test has started.
    """

    names: list[str] | None = None
    timeout: Duration = "5m"
    detach: bool = False


class HelmReleaseAnswer(Struct, frozen=True, kw_only=True):
    """The result of a change to a release.

    Attributes:
        status: the release's status. While hooks are running, `objects` is empty.
        warnings: ways in which the objects behave differently than on Kubernetes.
    """

    name: str
    namespace: str
    chart: str
    version: str
    revision: int
    status: str
    message: str
    notes: str
    objects: list[DeployedObject]
    warnings: list[str]


# -- reading


def _make_release_item(state: State, secret: Secret) -> HelmReleaseItem:
    return HelmReleaseItem(
        name=get_release_name(secret),
        namespace=secret.namespace,
        chart=without_credentials(secret.labels.get("chart", "")),
        version=secret.labels.get("version", ""),
        status=read_revision_status(state, secret),
        revision=secret.version,
        updated=format_utc(secret.updated_at_s),
    )


def _may_see_release(context: ReadContext, key: str) -> bool:
    return context.identity.get_allowed_namespaces(get_read_permission("apps")).holds(
        context.state.secrets[key].namespace
    )


HELM_RELEASE = ResourceType(
    name="HelmRelease",
    plural="helm_releases",
    permission="",
    access=Access.SELF,
    has=lambda state, key: key in state.secrets and state.secrets[key].labels.get(HELM_KIND) == "release",
    order=lambda state: [secret.name for secret in list_release_secrets(state)],
    item=lambda context, key: _make_release_item(context.state, context.state.secrets[key]),
    visible=_may_see_release,
    listing=ListEndpointSpec("releases", HelmReleaseItem),
)


def _require_release_secret(call: Call) -> Secret:
    """Return the secret of the release that the path names.

    Raises NotFound, and PermissionDenied if the client may not see the release's values.
    """
    namespace, name = call.query.text(NAMESPACE.name) or DEFAULT, call.path["release_name"]
    secret, visible = (
        find_release_secret(call.state, namespace, name),
        call.identity.get_allowed_namespaces(get_read_permission("apps")),
    )
    if secret is None or not (visible | call.identity.get_allowed_namespaces(VIEW_VALUES_PERMISSION)).holds(namespace):
        raise NotFound(f"there is no release {name!r} in namespace {namespace!r}")
    call.identity.authorise_in_namespace(VIEW_VALUES_PERMISSION, namespace)
    return secret


async def get_release(call: Call) -> Response:
    """Get a release with its values, notes and objects, by default those of the newest revision."""
    secret = _require_release_secret(call)
    number = call.query.integer("revision", least=1) or secret.version
    revision = load_revision(call, secret, number)
    name, namespace, state = get_release_name(secret), secret.namespace, call.state
    progress = read_release_progress(secret)
    is_over = number == secret.version and not is_change_in_progress(state, progress)
    secrets = secret_redaction.find_secret_values(revision.objects)
    variables = _list_secret_values(call, namespace, revision)
    answer = HelmReleaseDetail(
        name=name,
        namespace=namespace,
        chart=without_credentials(revision.chart),
        version=revision.version,
        status=read_revision_status(state, secret, number),
        revision=number,
        updated=revision.updated_at,
        app_version=revision.app_version,
        values=masking.mask_secrets_in_document(
            secret_redaction.redact_chart_values(revision.values, secrets), variables, whole=True
        ),
        notes=_mask_secrets_in_notes(call, namespace, revision),
        objects=[
            masking.mask_secrets_in_document(secret_redaction.redact_secret_object(each, secrets), variables)
            for each in revision.objects
        ],
        revisions=secret.versions,
        description=revision.description or revision.reason,
        message=progress.message if is_over else "",
        hooks=[_describe_hook(state, namespace, each) for each in list_hooks(revision.objects)],
        apps=list(_list_app_changes(state, secret)),
    )
    return Response(answer)


def _describe_hook(state: State, namespace: str, hook: Hook) -> HelmHook:
    runs = (
        state.list_runs(find_or_make_row_key(make_namespace_lookup(state, "jobs"), namespace, hook.name.lower()))
        if hook.runs
        else []
    )
    run = runs[-1] if runs else None
    finished_at_s = None if run is None else run.finished_at_s
    return HelmHook(
        name=hook.name,
        kind=hook.kind,
        events=list(hook.events),
        weight=hook.weight,
        status="" if run is None else run.status.value,
        run_id=None if run is None else run.id,
        started_at=None if run is None else format_utc(run.created_at_s),
        finished_at=None if finished_at_s is None else format_utc(finished_at_s),
    )


def _list_app_changes(state: State, secret: Secret) -> Iterator[DeployedObject]:
    since_s = state.secret_versions[make_version_row_key(secret.name, secret.version)].created_at_s
    for app in list_rows_by_label(state, "apps", secret.namespace, OWNER, get_release_name(secret)):
        deployment = state.deployments.get(app.rollout or app.failed_rollout)
        # Ignore a deployment that failed under an earlier revision.
        if deployment is not None and deployment.created_at_s < since_s:
            deployment = None
        is_new = app.created_at_s >= since_s
        yield DeployedObject(
            kind="app",
            name=strip_namespace(app.name),
            change="create" if is_new else "none" if deployment is None else "update",
            deployment_id=None if deployment is None else deployment.id,
        )


# -- changing


async def install(call: Call) -> Response:
    """Install a Helm chart as a release."""
    body = await call.decode_body(HelmReleaseBody)
    namespace = body.namespace or call.query.text(NAMESPACE.name) or DEFAULT
    # Authorise before rendering, which may take a minute of CPU time and uses the repository's credentials.
    call.identity.authorise_in_namespace(VIEW_ENV, namespace)
    if find_release_secret(call.state, namespace, body.name) is not None:
        path = f"/helm/releases/{body.name}?namespace={namespace}"
        raise Conflict(f"release {body.name!r} already exists; PUT {path} upgrades it")
    known, values = (
        find_leftover_secrets(call, namespace, body.name),
        secret_redaction.restore_redacted_values(body.values, {}),
    )
    made = await render_chart(call, body, name=body.name, namespace=namespace, values=values, revision=1, known=known)
    revision = _make_revision(call, body, values, made, "install", 1)
    change = ReleaseChange(call, None, namespace, body.name, revision, "install", _make_change_options(body))
    return await _apply_or_dry_run_change(call, change, body, "Chart installed successfully", status=201)


async def upgrade(call: Call) -> Response:
    """Upgrade a release to another chart version or to new values."""
    body = await call.decode_body(HelmUpgradeBody)
    secret = _require_release_secret(call)
    present = load_revision(call, secret, find_deployed_revision(secret))
    keeps = body.reuse_values or not (body.values or body.reset_values)
    given = secret_redaction.restore_redacted_values(body.values, present.values)
    values = overlay_values(present.values, given) if keeps else given
    name, namespace, number = get_release_name(secret), secret.namespace, secret.version + 1
    # A chart can look up the Secrets and ConfigMaps of hooks, which have not passed admission if those hooks never ran.
    if values != body.values or any(
        is_hook(each) and each["kind"] in ("Secret", "ConfigMap") for each in present.objects
    ):
        limit_to_author_permissions(call, secret, namespace, find_deployed_revision(secret))
    made = await render_chart(
        call, body, name=name, namespace=namespace, values=values, revision=number, known=present.objects
    )
    body = replace(
        body, decrypted=list(dict.fromkeys([*body.decrypted, *_list_reused_decrypted_values(present, values)]))
    )
    revision = _make_revision(call, body, values, made, "upgrade", number)
    change = ReleaseChange(call, secret, namespace, name, revision, "upgrade", _make_change_options(body))
    return await _apply_or_dry_run_change(call, change, body, "Release upgraded successfully")


def _list_reused_decrypted_values(present: Revision, values: dict[str, Any]) -> list[DecryptedValue]:
    """Return the decrypted values of `present` that the next revision keeps, so that they stay secret."""
    reused = secret_redaction.select_secrets_found_in_values(present.decrypted_texts, values)
    return [each for each in present.decrypted if each.value in reused]


async def rollback(call: Call) -> Response:
    """Roll back a release to an earlier revision. This creates a new revision."""
    body = await call.decode_body(HelmRollbackBody) if await call.has_body() else HelmRollbackBody()
    secret = _require_release_secret(call)
    number = body.revision or find_previous_good_revision(secret)
    earlier = load_revision(call, secret, number)
    limit_to_author_permissions(call, secret, secret.namespace, number)
    revision = replace(
        earlier,
        number=secret.version + 1,
        updated_at=format_utc(call.now_s),
        reason=f"rollback to {number}",
        description="",
    )
    change = ReleaseChange(
        call, secret, secret.namespace, get_release_name(secret), revision, "rollback", _make_change_options(body)
    )
    return await _apply_or_dry_run_change(call, change, body, f"Release rolled back to revision {number}")


async def uninstall(call: Call) -> Response:
    """Uninstall a release.

    This deletes its apps, jobs, secrets and config files. Its volumes are kept.
    """
    secret = _require_release_secret(call)
    # Load all revisions: secrets and config files that were removed from the chart are kept until now, for rollbacks.
    revisions = {number: load_revision(call, secret, number) for number in secret.versions}
    options = ChangeOptions(
        hooks=not call.query.boolean("no_hooks"),
        hook_timeout_s=_parse_timeout_s(call.query.text("timeout") or "5m"),
    )
    name, present = get_release_name(secret), revisions[find_deployed_revision(secret)]
    limit_to_author_permissions(call, secret, secret.namespace, find_deployed_revision(secret))
    change = ReleaseChange(
        call, secret, secret.namespace, name, present, "delete", options, unwanted=list(revisions.values())
    )
    over = await _execute_change(call, change, detach=call.query.boolean("detach"))
    message = "Release uninstalled successfully" if over else "Release is being uninstalled: its hooks run"
    return Response(Message(name=name, message=message))


async def test(call: Call) -> Response:
    """Run a release's tests, which are its chart's hooks for the event `test`."""
    body = await call.decode_body(HelmTestBody) if await call.has_body() else HelmTestBody()
    secret = _require_release_secret(call)
    name, revision = get_release_name(secret), load_revision(call, secret, find_deployed_revision(secret))
    tests = {hook.name: hook for hook in list_hooks(revision.objects, ["test"])}
    unknown = [each for each in body.names or () if each not in tests]
    if unknown or not tests:
        missing = f"no test {', '.join(unknown)}; there are: {', '.join(tests)}" if tests else "no tests"
        raise InvalidRequest(f"{'names: ' if tests else ''}release {name!r} has {missing}")
    chosen = [hook.document for hook in tests.values() if body.names is None or hook.name in body.names]
    # The tests may use these ConfigMaps, and those with decrypted values are not among the namespace's config files.
    chosen += [
        each for each in revision.objects if revision.decrypted and each["kind"] == "ConfigMap" and not is_hook(each)
    ]
    options = ChangeOptions(hook_timeout_s=_parse_timeout_s(body.timeout))
    limit_to_author_permissions(call, secret, secret.namespace, find_deployed_revision(secret))
    change = ReleaseChange(call, secret, secret.namespace, name, replace(revision, objects=chosen), "test", options)
    over = await _execute_change(call, change, detach=body.detach)
    return _make_release_change_response(call, change, "Tests succeeded" if over else "Tests are running")


def _make_revision(
    call: Call, body: HelmChangeBody, values: dict[str, Any], made: RenderedChart, reason: str, number: int
) -> Revision:
    return Revision(
        number=number,
        chart=without_credentials(body.chart),
        version=made.version,
        app_version=made.app_version,
        values=values,
        objects=made.objects,
        notes=made.notes,
        updated_at=format_utc(call.now_s),
        reason=reason,
        description=body.description,
        decrypted=body.decrypted,
    )


def _parse_timeout_s(timeout: Duration) -> float:
    """Parse a timeout into seconds. Raises InvalidRequest."""
    try:
        return duration_s(timeout)
    except ValueError as error:
        raise InvalidRequest(f"timeout: {error}") from None


def _make_change_options(body: HelmChangeBody | HelmRollbackBody) -> ChangeOptions:
    return ChangeOptions(hooks=body.hooks, hook_timeout_s=_parse_timeout_s(body.timeout), wait=body.wait)


async def _apply_or_dry_run_change(
    call: Call,
    change: ReleaseChange,
    body: HelmChangeBody | HelmRollbackBody,
    message: str,
    *,
    status: int = 200,
) -> Response:
    if body.dry_run:
        await trio.to_thread.run_sync(change.check)
        await change.dry_run_all_steps()
        return _make_release_change_response(call, change, "Nothing was changed")
    over = await _execute_change(call, change, detach=body.detach)
    return _make_release_change_response(call, change, message if over else "Hooks are running", status=status)


async def _execute_change(call: Call, change: ReleaseChange, *, detach: bool) -> bool:
    """Execute a change, and return whether it has finished. Raises ApiError.

    A change with slow hooks continues in the background.
    """
    await trio.to_thread.run_sync(change.check)
    if change.has_hooks:
        await change.check_later_step_permissions()
        call.services.background.start(f"release {change.namespace}/{change.name}", change.run)
        with trio.move_on_after(_RESPONSE_WAIT_S):
            await (change.begun if detach else change.done).wait()
        if not change.begun.is_set():
            raise Timeout("the change has not started yet, but still may: see the status of the release")
    else:
        await change.run()
    if change.error is not None:
        raise change.error
    return change.done.is_set()


def _list_secret_values(call: Call, namespace: str, revision: Revision) -> set[str]:
    return {*revision.decrypted_texts, *(value for _, value in list_secret_variables(call, namespace))}


def _mask_secrets_in_notes(call: Call, namespace: str, revision: Revision) -> str:
    variables = _list_secret_values(call, namespace, revision)
    return masking.mask_secrets_in_text(
        revision.notes, secret_redaction.find_secret_values(revision.objects) | variables
    )


def _make_release_change_response(call: Call, change: ReleaseChange, message: str, *, status: int = 200) -> Response:
    secret, revision = find_release_secret(call.state, change.namespace, change.name), change.revision
    answer = HelmReleaseAnswer(
        name=change.name,
        namespace=change.namespace,
        chart=without_credentials(revision.chart),
        version=revision.version,
        revision=change.number,
        status="" if secret is None else read_revision_status(call.state, secret),
        message=message,
        notes=_mask_secrets_in_notes(call, change.namespace, revision),
        objects=change.objects,
        warnings=change.warnings,
    )
    return Response(answer, status=status)


def _make_route(
    method: str, handler: Any, path: str = "", parameters: Sequence[Parameter] = (), **more: Any
) -> Route[Call]:
    return Route(
        method=method,
        path=f"/helm/releases/{{release_name}}{path}",
        access=Access.SELF,
        handler=handler,
        batchable=False,
        replicated=False,
        parameters=(NAMESPACE, *parameters),
        **more,
    )


ROUTES = (
    make_list_route(HELM_RELEASE, "/helm/releases", "helm.list_releases", "List the Helm releases that you may see."),
    Route(
        method="POST",
        path="/helm/releases",
        access=Access.SELF,
        handler=install,
        parameters=(NAMESPACE,),
        body=HelmReleaseBody,
        answer=HelmReleaseAnswer,
        status=201,
        batchable=False,
        replicated=False,
    ),
    _make_route(
        "GET",
        get_release,
        parameters=(Parameter("revision", Kind.INTEGER, "a revision; by default the newest"),),
        answer=HelmReleaseDetail,
    ),
    _make_route("PUT", upgrade, body=HelmUpgradeBody, answer=HelmReleaseAnswer),
    _make_route("POST", rollback, "/rollback", body=HelmRollbackBody, answer=HelmReleaseAnswer),
    _make_route("POST", test, "/test", body=HelmTestBody, answer=HelmReleaseAnswer),
    _make_route(
        "DELETE",
        uninstall,
        parameters=(
            Parameter("no_hooks", Kind.BOOLEAN, "whether to leave out the hooks of the chart"),
            Parameter("timeout", Kind.DURATION, "how long each hook may take; by default 5m"),
            Parameter("detach", Kind.BOOLEAN, "whether to respond when the first hook has started"),
        ),
        answer=Message,
    ),
)
RESOURCE_TYPES = (HELM_RELEASE,)
