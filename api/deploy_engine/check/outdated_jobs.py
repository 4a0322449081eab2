"""Warns about standalone jobs that still use an image that a deploy replaces, and so keep running old code."""

import shlex
from collections.abc import Callable, Iterable, Iterator

from api.deploy_engine.model.desired_state import DeployNote
from api.deploy_engine.plan.changes import PlannedChange
from consensus.model.app_spec import RELEASE_LABEL, STACK_LABEL
from consensus.model.cluster_image import tagged
from consensus.model.image import known_digest, repository
from consensus.model.job import JobSpec
from consensus.model.namespace import format_for_command, strip_namespace
from consensus.model.side_container import SideContainer
from consensus.model.workload import WorkloadSpec
from consensus.store import secondary_indexes
from consensus.store.state import State

_Container = WorkloadSpec | SideContainer


def warn_of_outdated_jobs(
    state: State, namespace: str, planned: Iterable[PlannedChange], may_read: Callable[[str], bool]
) -> Iterator[DeployNote]:
    """Yield a note for each job outside any stack or Helm release that `planned` leaves on an old image.

    Within `namespace`, every version of a replaced image except the new ones counts as old, so that a job is reported
    again if it misses another release. Other namespaces may have reasons to use other versions, so there only the
    replaced version counts, and only if the caller `may_read` that namespace's jobs.
    """
    planned = list(planned)
    pairs = list(_list_image_replacements(planned))
    replaced = {repository(old.image): (old, new) for old, new in pairs}
    own = {each.name for each in planned if each.kind == "job"}
    current = [new for _, new in pairs]
    for name, (old, new) in replaced.items():
        for key in state.find(secondary_indexes.JOBS_BY_REPOSITORY, name):
            job = state.jobs[key].spec
            is_near = job.namespace == namespace
            if job.labels.keys() & {STACK_LABEL, RELEASE_LABEL} or (is_near and strip_namespace(key) in own):
                continue
            if not may_read(job.namespace) or (not is_near and state.find_registry_image(old.image, namespace)):
                continue  # An image in the cluster's registry belongs to one namespace.
            for _, used in job.containers:
                is_old = repository(used.image) == name and (is_near or _has_same_image(used, old))
                if is_old and not any(_has_same_image(used, each) for each in current):
                    yield DeployNote(
                        f"job {strip_namespace(key) if is_near else f'{job.namespace}/{strip_namespace(key)}'}",
                        _advise_job_update(job, used, new),
                    )
                    break


def _list_image_replacements(planned: Iterable[PlannedChange]) -> Iterator[tuple[_Container, _Container]]:
    for each in planned:
        if isinstance(each.before, WorkloadSpec) and isinstance(each.after, WorkloadSpec):
            sides = {side.name: side for side in each.after.side_containers}
            pairs: list[tuple[_Container, _Container]] = [(each.before, each.after)]
            pairs += [(side, sides[side.name]) for side in each.before.side_containers if side.name in sides]
            yield from ((old, new) for old, new in pairs if not _has_same_image(old, new))


def _has_same_image(used: _Container, other: _Container) -> bool:
    """Return whether two containers run the same image. Tags are compared unless both have a digest."""
    digests = known_digest(used.image, used.image_digest), known_digest(other.image, other.image_digest)
    return digests[0] == digests[1] if all(digests) else tagged(used.image) == tagged(other.image)


def _advise_job_update(job: JobSpec, used: _Container, new: _Container) -> str:
    # A dry run names an image that is not built yet with a placeholder for its digest.
    image = new.image.removesuffix(f"@sha256:{'0' * 64}")
    update = f"hivemind job update {format_for_command(job.name, job.namespace)}"
    way = f"`{update} --image {shlex.quote(image)}`" if used is job else f"`{update} --file FILE` with {image}"
    text = f"still uses the replaced image {used.image}; after the deploy, {way} updates it"
    if job.schedule is None:
        return text
    return (
        f"{text}. To deploy it with the stack, replace it by `hivemind set NAME --extends SERVICE --schedule CRON`: see"
        " `hivemind help scheduled-jobs`"
    )
