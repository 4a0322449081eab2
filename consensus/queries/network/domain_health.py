"""Queries about failing or slow domains, and the deployments that may have caused the problems.

A "trouble" is one node's report that a route returns errors or responds slowly. Only reports from live nodes count,
because the last report of a lost node is stale.
"""

from collections.abc import Iterator

from consensus.model.app import App
from consensus.model.app_spec import STACK_LABEL
from consensus.model.deployment import Deployment, DeploymentStatus
from consensus.model.domain_health import Trouble
from consensus.model.namespace import strip_namespace
from consensus.queries.backups.restores import is_paused_by_restore
from consensus.store import secondary_indexes
from consensus.store.state import State


def list_domain_problems(state: State, domain: str) -> list[Trouble]:
    """Return the problems of the domain's current routes: errors before slow responses, then by path and node."""
    row = state.domain_health.get(domain)

    def is_current(trouble: Trouble) -> bool:
        node, app = state.nodes.get(trouble.node_id), state.apps.get(trouble.app)
        return (
            node is not None
            and node.tasks_count_as_alive
            and app is not None
            and is_expected_to_respond(state, app, domain)
        )

    troubles = filter(is_current, () if row is None else row.troubles)
    return sorted(troubles, key=lambda each: (each.is_slow, each.path, each.node_id))


def is_expected_to_respond(state: State, app: App, domain: str) -> bool:
    """Return whether the app should be serving the domain, and is not stopped or in maintenance."""
    is_stopped = app.name in state.stopped_apps or not (app.spec.replicas or app.spec.is_global)
    is_off = is_stopped or app.is_in_maintenance(domain) or state.is_namespace_suspended(app.spec.namespace)
    return not (is_off or is_paused_by_restore(state, app.spec)) and app.name in state.apps_by_domain.get(domain, ())


def list_persistent_problems(state: State, app: str) -> Iterator[tuple[str, Trouble]]:
    """Yield (domain, problem) for each of the app's persistent problems, which users should be told about."""
    for domain in state.find(secondary_indexes.FAILING_DOMAINS_BY_APP, app):
        yield from (
            (domain, each) for each in list_domain_problems(state, domain) if each.app == app and each.is_lasting
        )


def list_deployment_problems(state: State, deployment: Deployment) -> Iterator[tuple[str, Trouble]]:
    """Yield (domain, problem) for each problem that began with the new replicas of `deployment`."""
    for domain in state.find(secondary_indexes.DOMAINS_BY_BLAMED_DEPLOYMENT, deployment.id):
        yield from ((domain, each) for each in list_domain_problems(state, domain) if deployment.id in each.deployments)


def describe_domain_problem(domain: str, trouble: Trouble) -> str:
    """Return a sentence such as ``shop.example.com/api fails: 37 of 40 requests got a status 5xx``."""
    return f"{domain}{trouble.path.rstrip('/')} {'is slow' if trouble.is_slow else 'fails'}: {trouble.reason}"


def find_project(app: App) -> str:
    """Return a key that groups the apps of one site: the app's stack, or the app itself if it has no stack."""
    namespace = app.spec.namespace
    return f"stack {namespace}" if app.spec.labels.get(STACK_LABEL) == namespace else f"app {app.name}"


def group_running_deployments_by_site(state: State) -> dict[str, list[Deployment]]:
    """Return the deployments in progress, grouped by the `find_project` key of their apps."""
    found: dict[str, list[Deployment]] = {}
    for app in map(state.apps.__getitem__, state.changing_apps):
        if (
            deployment := state.find_active_deployment(app)
        ) is not None and deployment.status is DeploymentStatus.IN_PROGRESS:
            found.setdefault(find_project(app), []).append(deployment)
    return found


def may_have_caused_errors(state: State, deployment: Deployment, routed_app: str) -> bool:
    """Return whether new errors on a route of `routed_app` count against a deployment in the same project.

    An app that writes to volumes is never rolled back for another app's errors, because it may be a database that is
    still converting its files.
    """
    if deployment.in_place or deployment.one_shot:
        return False
    new = (task for task in state.list_app_tasks(deployment.app) if task.revision in deployment.new_revisions)
    serving = next(filter(state.serves, new), None)
    return serving is not None and (
        deployment.app == routed_app or not state.resolve_task_spec(serving).sharing_by_writable_volume
    )


def list_known_problems_in_stack(state: State, app: App) -> Iterator[str]:
    """Yield the known problems of apps in the same stack, such as ``db is stopped``."""
    is_in_stack = find_project(app).startswith("stack")
    for other in map(
        state.apps.__getitem__, state.find(secondary_indexes.APPS_BY_STACK, app.spec.namespace) if is_in_stack else ()
    ):
        tasks = [task for task in state.list_app_tasks(other.name) if task.wanted and not task.has_completed]
        if other.name in state.stopped_apps:
            yield f"{strip_namespace(other.name)} is stopped"
        elif tasks and not any(map(state.serves, tasks)):
            yield f"{strip_namespace(other.name)} has no serving replica"
