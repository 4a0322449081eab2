"""API routes to apply and delete Kubernetes manifests, which are translated into Hivemind resources."""

from collections.abc import Sequence
from typing import Any

import msgspec
import trio
from msgspec import Struct
from msgspec.structs import asdict

from api.deploy_engine.commit.execution import DeployedObject
from api.deploy_engine.commit.submission import SubmitOptions, find_resumable_deploy, retry_on_stack_change
from api.deploy_engine.deploying import delete, deploy
from api.deploy_engine.model.desired_state import DesiredObjects, Owner
from api.deploy_engine.plan.stages import Stage
from api.deploy_engine.rendering import Provenance
from api.deploy_engine.settings.secret_variable_access import authorize_and_select_secret_values
from api.deploy_engine.settings.store import load_settings_for_next_deploy
from api.dispatch.batch import Operation
from api.dispatch.call import Call
from api.http.errors import InvalidRequest
from api.http.responses import Response
from api.resources.route import Route
from api.stacks.source.stored_variables import list_secret_variables
from api.views.stack import LABEL
from consensus.authorization.access import Access
from consensus.model.namespace import DEFAULT, Name
from consensus.model.stack_deploy import Timeout
from consensus.model.stack_rendering import StoredSource
lazy from api.formats.compose.secret_fields import select_exposed_secrets
lazy from api.formats.kubernetes.manifests import expand_list_objects, is_named, read_metadata, translate_manifests
lazy from api.formats.kubernetes.previous_manifests import drop_settings_from_manifests, list_affected_existing_apps
lazy from api.formats.kubernetes.secret_fields import substitute_and_translate
lazy from api.formats.kubernetes.stored_data_guard import translate_with_escalation_guard
lazy from api.stacks.source.rendered_specs import load_source_and_rendered_specs


class ManifestsBody(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A request to apply Kubernetes manifests.

    Attributes:
        objects: the parsed YAML documents of the manifests.
        namespace: the namespace of all objects. Defaults to the namespace in their metadata.
        dry_run: whether to return the changes without making them.
        stage, atomic, timeout: the deploy stage, automatic rollback and time limit, as in a stack deploy. Only used
            when a stack is deployed from git.
    """

    objects: list[dict[str, Any]]
    namespace: Name | None = None
    dry_run: bool = False
    stage: Stage | None = None
    atomic: bool = False
    timeout: Timeout | None = None


class ManifestsAnswer(Struct, frozen=True, kw_only=True):
    """The result of applying Kubernetes manifests.

    Attributes:
        warnings: the ways in which the objects behave differently than on Kubernetes.
        deferred, checkpoint, deploy: the same as in the response to a stack deploy.
    """

    namespace: str
    message: str
    objects: list[DeployedObject]
    warnings: list[str]
    deferred: list[DeployedObject] = []
    checkpoint: str | None = None
    deploy: int | None = None


async def apply_manifests(call: Call) -> Response:
    """Apply Kubernetes manifests.

    Creates or updates the apps, jobs, volumes, secrets and config files that they describe, in one atomic change. Each
    app is then rolled out according to its update strategy.
    """
    body = await call.decode_body(ManifestsBody)
    namespace = body.namespace or _infer_namespace(body.objects)
    if body.atomic and call.identity.run is None:
        raise InvalidRequest("atomic: expected false; manifests are a stack only if they are deployed from git")
    submission = SubmitOptions(
        atomic=body.atomic, stage=body.stage, timeout_s=body.timeout or 0.0, content=body.objects
    )
    if not body.dry_run and (own := find_resumable_deploy(call, namespace, submission)) is not None:
        return Response(ManifestsAnswer(namespace=namespace, message="The deploy was submitted before", **asdict(own)))
    return await retry_on_stack_change(
        call, namespace, lambda: _apply_manifests_once(call, namespace, body, submission)
    )


async def _apply_manifests_once(call: Call, namespace: str, body: ManifestsBody, submission: SubmitOptions) -> Response:
    state = call.state
    # A stack deployed from git consists of exactly what its current files describe, so objects from earlier files are
    # pruned. It also adopts objects that were applied manually, before the move to git or as a hotfix.
    owner = None if call.identity.run is None else Owner(LABEL, namespace, adopts=True)

    def translate(objects: Sequence[Any]) -> DesiredObjects:
        earlier = list_affected_existing_apps(state, namespace, expand_list_objects(objects)) if owner is None else {}
        return translate_with_escalation_guard(
            call, namespace, lambda stored: translate_manifests(objects, namespace, stored, earlier)
        )

    values = authorize_and_select_secret_values(call, namespace, body.objects, list_secret_variables(call, namespace))
    # Translate in a thread, because large manifests would block the event loop for too long.
    wanted = await trio.to_thread.run_sync(substitute_and_translate, body.objects, values, translate)
    if not (wanted.refusals or wanted.apps or wanted.jobs or wanted.volumes or wanted.secrets or wanted.configs):
        expected = "objects: expected at least one Deployment, Job or other object with a counterpart"
        raise InvalidRequest("; ".join([expected, *map(str, wanted.notes)]))
    wanted = wanted if owner is None else wanted.set_owner(owner)
    provenance = Provenance()
    if owner is not None:
        settings, revealed = load_settings_for_next_deploy(call, namespace), select_exposed_secrets(wanted, values)
        source = StoredSource(method="kubernetes", variables=settings.interpolation_variables, revealed=revealed)
        previous = await load_source_and_rendered_specs(call, namespace)
        provenance = Provenance(source=source, referenced=settings.secret_variables, previous=previous)
    done = await deploy(
        call,
        namespace,
        wanted,
        secret_variables=list_secret_variables(call, namespace),
        provenance=provenance,
        owner=owner,
        prune=owner is not None,
        dry_run=body.dry_run,
        submission=submission,
    )
    message = "Nothing was changed" if body.dry_run else "Manifests applied successfully"
    return Response(ManifestsAnswer(namespace=namespace, message=message, **asdict(done)))


class UnwantedManifestsBody(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A request to delete the resources that Kubernetes manifests describe.

    Attributes:
        objects: the parsed YAML documents of the manifests.
        namespace: the namespace of all objects. Defaults to the namespace in their metadata.
        volumes: whether to also delete the volumes and their data.
    """

    objects: list[dict[str, Any]]
    namespace: Name | None = None
    volumes: bool = False


class UnwantedManifestsAnswer(Struct, frozen=True, kw_only=True):
    """The result of deleting the resources that Kubernetes manifests describe.

    Attributes:
        objects: the affected resources. Resources that did not exist are omitted.
    """

    namespace: str
    message: str
    objects: list[DeployedObject]


async def delete_manifests(call: Call) -> Response:
    """Delete the apps, jobs, secrets and config files that Kubernetes manifests describe."""
    body = await call.decode_body(UnwantedManifestsBody)
    namespace = body.namespace or _infer_namespace(body.objects)
    return await retry_on_stack_change(call, namespace, lambda: _delete_manifests_once(call, namespace, body))


async def _delete_manifests_once(call: Call, namespace: str, body: UnwantedManifestsBody) -> Response:
    unwanted, objects = (
        await trio.to_thread.run_sync(translate_manifests, body.objects, namespace),
        list(expand_list_objects(body.objects)),
    )
    if not all(map(is_named, objects)):
        raise InvalidRequest("objects: expected kind and metadata.name in each; nothing was deleted")
    earlier = await trio.to_thread.run_sync(list_affected_existing_apps, call.state, namespace, objects)
    try:
        changed = {
            name: reduced
            for name, app in earlier.items()
            if name not in unwanted.apps and (reduced := drop_settings_from_manifests(app, objects)) != app
        }
    except msgspec.ValidationError as error:
        raise InvalidRequest(f"objects: {error}") from None
    more = {
        f"app {name}": Operation("PUT", f"/apps/{name}?namespace={namespace}", msgspec.to_builtins(app))
        for name, app in changed.items()
    }
    done = await delete(call, namespace, [unwanted], volumes=body.volumes, more=more)
    done += [DeployedObject(kind="app", name=name, change="update") for name in changed]
    message = "Objects deleted successfully" if done else "There was nothing to delete"
    return Response(UnwantedManifestsAnswer(namespace=namespace, message=message, objects=done))


def _infer_namespace(objects: list[dict[str, Any]]) -> str:
    """Return the namespace in the objects' metadata, or the default. Raises InvalidRequest if they differ."""
    metadata = map(read_metadata, expand_list_objects(objects))
    named = {each.namespace for each in metadata if each is not None and each.namespace}
    if len(named) > 1:
        raise InvalidRequest(f"objects: expected one namespace, got {', '.join(sorted(named))}; apply them one by one")
    return named.pop() if named else DEFAULT


ROUTES = (
    Route(
        method="POST",
        path="/manifests",
        access=Access.SELF,
        handler=apply_manifests,
        body=ManifestsBody,
        answer=ManifestsAnswer,
        batchable=False,
        replicated=False,
    ),
    Route(
        method="POST",
        path="/manifests/delete",
        access=Access.SELF,
        handler=delete_manifests,
        body=UnwantedManifestsBody,
        answer=UnwantedManifestsAnswer,
        batchable=False,
        replicated=False,
    ),
)
