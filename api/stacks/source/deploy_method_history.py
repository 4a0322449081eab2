"""Looks up the method (compose, Helm, Kubernetes or Dockerfile) that a stack was deployed with."""

from collections.abc import Collection

from api.stacks.source.stored_files import is_generated_compose_file
from api.views.stack import find_stack_files_secret
from consensus.model.app_spec import HOOK_LABEL, RELEASE_LABEL
from consensus.model.namespace import strip_namespace
from consensus.model.stack_checkpoint import ReplacedObjects
from consensus.model.stack_deploy import DeploySource, StackDeployStatus
from consensus.model.stack_rendering import BuildMethod
from consensus.model.stack_settings import StackSettings
from consensus.queries.apps.unresolved_secret_references import OpenSecret
from consensus.queries.deploys.stack_deploys import find_row_by_name, list_deploys
from consensus.queries.deploys.stack_rendering import find_rendering
from consensus.queries.deploys.stack_state import find_current_deploy
from consensus.queries.stacks.stack_drift import list_stack_objects
from consensus.store.state import State


class DeployMethodHistory:
    """Looks up the build methods of a stack's past deploys. Calls may block and raise SecretUnavailable."""

    def __init__(self, state: State, stack: str, settings: StackSettings, open_secret: OpenSecret) -> None:
        self._state, self._stack, self._open_secret = state, stack, open_secret
        self._added = settings.added_services

    def find_current(self) -> BuildMethod:
        """Return the method that a push must keep, or "" if the stack's files have never deployed successfully."""
        members = {
            strip_namespace(spec.name): spec
            for kind, spec in list_stack_objects(self._state, self._stack)
            if kind != "network-policy"
            and strip_namespace(spec.name) not in self._added
            and HOOK_LABEL not in spec.labels
        }
        if not (members and self._was_deployed_or_serves_domain(members)):
            return ""
        if (rendering := find_rendering(self._state, self._stack)) is not None and rendering.source.method:
            return rendering.source.method
        if any(spec.labels.get(RELEASE_LABEL) == self._stack for spec in members.values()):
            return "helm"
        # Only compose projects have networks. Check that first, since the files may have been too large to store.
        if not any(getattr(spec, "networks", ()) for spec in members.values()):
            return "kubernetes"
        files = find_stack_files_secret(self._state, self._stack)
        return self._infer_method_from_files(0 if files is None else files.version) or "compose"

    def find_for_commit(self, commit: str) -> BuildMethod:
        """Return the method of the commit's last successful deploy; "" if that is not known."""
        objects = next((each for hash_, each in self._list_successful_deploys() if hash_ == commit), None)
        if objects is None:
            return ""
        stored = "" if objects.rendering is None else objects.rendering.source.method
        return stored or self._infer_method_from_files(objects.files_version)

    def find_source(self, commit: str) -> DeploySource | None:
        """Return the source of the commit's last successful deploy that has recorded where its files were."""
        rows = (row for row in list_deploys(self._state, self._stack) if row.status is StackDeployStatus.SUCCEEDED)
        sources = [row.source for row in rows if row.source.commit == commit and row.source.path is not None]
        return sources[-1] if sources else None

    def _list_successful_deploys(self) -> list[tuple[str, ReplacedObjects]]:
        """Return the commit and the objects of each successful deploy, the newest first."""
        rows = [row for row in list_deploys(self._state, self._stack) if row.status is StackDeployStatus.SUCCEEDED]
        current = find_current_deploy(self._state, self._stack)
        found = [] if current is None else [(current.source.commit, current.objects)]
        return found + [(row.source.commit, row.objects) for row in reversed(rows)]

    def _was_deployed_or_serves_domain(self, names: Collection[str]) -> bool:
        """Return whether the stack has ever deployed successfully, or currently serves a domain.

        A failed first deploy is not rolled back, so part of it may be serving.
        """
        state, stack = self._state, self._stack
        # Versions before 0.6.0 recorded no deploy results.
        if not list_deploys(state, stack):
            return True
        if any(
            name not in self._added for _, each in self._list_successful_deploys() for name in (*each.apps, *each.jobs)
        ):
            return True
        apps = filter(None, (find_row_by_name(state, "apps", stack, name) for name in names))
        return any(app.spec.routes and any(map(state.serves, state.list_app_tasks(app.name))) for app in apps)

    def _infer_method_from_files(self, version: int) -> BuildMethod:
        """Infer the method from a version of the stored files, for deploys before 0.8.0, which stored no method.

        A compose file that was generated for a build starts with a marker.
        """
        files = find_stack_files_secret(self._state, self._stack)
        if files is None or version not in files.versions:
            return ""
        return (
            "dockerfile"
            if is_generated_compose_file(self._open_secret(self._state, files.name, version))
            else "compose"
        )
