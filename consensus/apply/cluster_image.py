"""Applies commands for the cluster's built-in image registry: pushing, untagging and pruning images."""

from collections.abc import Collection, Iterator

from msgspec.structs import replace

from consensus.apply.draft import Draft
from consensus.commands import ForgetImages, PushImage, RemoveImageName, ReportImageHolders
from consensus.log.feature_levels import OWNERS
from consensus.model.app_spec import AppSpec
from consensus.model.cluster_image import ClusterImage, ImageVersion, make_cluster_image_key, tagged
from consensus.model.deployment import Deployment, DeploymentStatus
from consensus.model.image import get_digest_from_reference, pinned
from consensus.model.image_pin import iter_pinned_images, list_strategy_images
from consensus.model.job import JobSpec
from consensus.model.ownership import Person
from consensus.outcomes import AnyOutcome, Done, Refusal, RefusalCode, not_found
from consensus.queries.backups.restores import list_retained_digests
from consensus.queries.deploys.stack_deploys import list_rollback_target_specs
from consensus.queries.security import owner_authorization
from consensus.store import secondary_indexes
from consensus.store.state import State
from consensus.store.tables import list_keys


def record_pushed_image(draft: Draft, command: PushImage) -> AnyOutcome:
    """Record a pushed image version under its tag.

    An image that is pushed by digest gets no tag, and is marked as superseded, like a version whose tag has moved on.
    """
    if get_digest_from_reference(command.image):
        return _record_untagged_push(draft, command)
    origin = draft.origin
    if origin is not None and draft.state.feature_level >= OWNERS:
        reason = owner_authorization.explain_privileged_image_name(draft.state, command.namespace, command.image)
        pusher = Person(user_id=origin.user_id, key_id=origin.key_id)
        if reason and not owner_authorization.may_change_nodes(draft.state, pusher, draft.time_s):
            return Refusal(code=RefusalCode.DENIED, message=f"{reason}, so this needs permission nodes:update")
    key = make_cluster_image_key(command.namespace, command.image)
    row = draft.state.cluster_images.get(key)
    if row is None:
        row = ClusterImage(id=key, namespace=command.namespace, name=tagged(command.image))
    new = replace(command.version, pushed_at_s=draft.time_s, replaced_at_s=0.0)
    older = [
        _mark_version_superseded(version, draft.time_s) for version in row.versions if version.digest != new.digest
    ]
    draft.put(replace(row, digest=new.digest, versions=[new, *older]))
    return Done()


def _record_untagged_push(draft: Draft, command: PushImage) -> AnyOutcome:
    """Record an image pushed by digest. A repository's untagged images share one row, named like ``web:``."""
    name = tagged(command.image).rpartition(":")[0] + ":"
    key = f"{command.namespace}/{name}"
    row = draft.state.cluster_images.get(key) or ClusterImage(id=key, namespace=command.namespace, name=name)
    new = replace(command.version, pushed_at_s=draft.time_s, replaced_at_s=draft.time_s)
    draft.put(replace(row, versions=[new, *(version for version in row.versions if version.digest != new.digest)]))
    return Done()


def _mark_version_superseded(version: ImageVersion, time_s: float) -> ImageVersion:
    return version if version.replaced_at_s else replace(version, replaced_at_s=time_s)


def untag_image(draft: Draft, command: RemoveImageName) -> AnyOutcome:
    row = draft.state.cluster_images.get(make_cluster_image_key(command.namespace, command.image))
    if row is None or not row.digest:
        return not_found("image", tagged(command.image))
    draft.put(
        replace(row, digest="", versions=[_mark_version_superseded(version, draft.time_s) for version in row.versions])
    )
    return Done()


def record_nodes_holding_image(draft: Draft, command: ReportImageHolders) -> AnyOutcome:
    for each in command.holders:
        row = draft.state.cluster_images.get(each.id)
        if row is None:
            continue
        versions = [
            replace(version, holders=each.nodes) if version.digest == each.digest else version
            for version in row.versions
        ]
        if versions != row.versions:
            draft.put(replace(row, versions=versions))
    return Done()


def prune_image_versions(draft: Draft, command: ForgetImages) -> AnyOutcome:
    """Prune image versions, rechecking that each is unused, because a deploy may have started using it."""
    rows = [row for key in command.digests if (row := draft.state.cluster_images.get(key)) is not None]
    used = list_used_digests(draft.state, {row.namespace for row in rows})
    for row in rows:
        unwanted = set(command.digests[row.id]) - {row.digest} - {digest for _, digest in used}
        left = [version for version in row.versions if version.digest not in unwanted]
        if not left:
            draft.delete(ClusterImage, row.id)
        elif len(left) < len(row.versions):
            draft.put(replace(row, versions=left))
    return Done()


def list_used_digests(state: State, namespaces: Collection[str]) -> frozenset[tuple[str, str]]:
    """Return (namespace, digest) for each image used by the apps, jobs, deploys and pipelines of `namespaces`."""
    specs: list[AppSpec | JobSpec] = [
        state.specs[key] for key in state.find(secondary_indexes.IN_NAMESPACE["specs"], *namespaces)
    ]
    specs += [state.jobs[key].spec for key in list_keys(state, "jobs", *namespaces)]
    specs += [spec for stack in namespaces for spec in list_rollback_target_specs(state, stack)]
    used = {(spec.namespace, get_digest_from_reference(image)) for spec in specs for image in iter_pinned_images(spec)}
    used |= {(stack, digest) for stack in namespaces for digest in list_retained_digests(state, stack)}
    for deployment in map(state.deployments.__getitem__, list_keys(state, "deployments", *namespaces)):
        if _may_start_containers(state, deployment):
            used |= {
                (deployment.namespace, get_digest_from_reference(image))
                for image in _list_deployment_images(deployment)
            }
    for pipeline in map(state.pipelines.__getitem__, list_keys(state, "pipelines", *namespaces)):
        used |= {(pipeline.namespace, get_digest_from_reference(image)) for image in pipeline.spec.images}
    return frozenset((namespace, digest) for namespace, digest in used if digest)


def _may_start_containers(state: State, deployment: Deployment) -> bool:
    """Return whether a deployment may still start containers: it is unfinished, or can still be rolled back."""
    if deployment.status is not DeploymentStatus.COMPLETED:
        return not deployment.status.finished
    app = state.apps.get(deployment.app)
    return app is not None and app.revision in deployment.new_revisions


def _list_deployment_images(deployment: Deployment) -> Iterator[str]:
    """Yield a deployment's images, including the images of its hooks.

    Until the deployment is executed, no app revision refers to these images.
    """
    yield pinned(deployment.image, deployment.image_digest)
    yield from list_strategy_images(deployment.strategy)
    if deployment.change.spec is not None:
        yield from iter_pinned_images(deployment.change.spec)
