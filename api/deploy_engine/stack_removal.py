"""Plans the deletion of a stack: which of its objects are deleted, and which must be kept."""

from collections.abc import Collection, Iterable, Iterator

from api.deploy_engine.deploying import refuse_volumes_in_use
from api.dispatch.batch import Operation
from api.dispatch.call import Call
from consensus.apply import apply_command
from consensus.apply.draft import Draft
from consensus.authorization.access import Access, RequiredPermission
from consensus.commands import AnyCommand, DeleteApp, DeleteJob, DeletePipeline
from consensus.log.entry import CommandId
from consensus.model.app_spec import STACK_LABEL
from consensus.model.namespace import strip_namespace
from consensus.model.workload import WorkloadSpec
from consensus.queries.apps import secret_and_config_usage
from consensus.queries.deploys.git_stacks import find_stack_pipeline
from consensus.queries.stacks.owned_objects import list_clone_created_keys, list_owned_objects
from consensus.queries.volumes.copy_records import describe_unreachable_data
from consensus.queries.volumes.data_transfers import keeps_site_files
from consensus.store.tables import list_keys

_DATA = {
    "secrets": ("secret", "/security/secrets", "secrets:delete"),
    "config_files": ("config file", "/config-files", "config-files:delete"),
}
_MAX_NAMED = 5


class StackRemovalPlan:
    """The plan for deleting a stack.

    `operations` are the API operations that delete the stack, keyed by their names in error messages. `warnings` name
    the objects that are kept despite the request.

    Raises:
        Conflict: another app uses one of the volumes.
    """

    def __init__(self, call: Call, stack: str, *, volumes: bool, secrets: bool) -> None:
        self._call, self._state, self._stack = call, call.state, stack
        self.operations: dict[str, Operation] = {}
        self.warnings: list[str] = []
        self._apps, self._jobs = (list_owned_objects(self._state, table, stack) for table in ("apps", "jobs"))
        self._specs: list[WorkloadSpec] = [self._state.apps[key].spec for key in self._apps]
        self._specs += (self._state.jobs[key].spec for key in self._jobs)
        self._volumes = list_owned_objects(self._state, "volumes", stack) if volumes else []
        refuse_volumes_in_use(self._state, self._volumes, {*self._apps, *self._jobs})
        discards_files = volumes and keeps_site_files(self._state, stack)
        self._delete("/apps", self._apps, "&discard_files=true" if discards_files else "")
        self._delete("/jobs", self._jobs)
        # By force, because the containers of the apps are still stopping.
        self._delete("/volumes", self._volumes, "&force=true")
        notes = (describe_unreachable_data(self._state, self._state.volumes[key]) for key in self._volumes)
        self.warnings += filter(None, notes)
        if volumes:
            self._warn_of_kept_objects("volume", self._list_external_volumes(), "external")
        if secrets or stack in self._state.clones:
            self._after = self._preview_without_workloads()
            self._plan_leftover_service_deletion()
        if secrets:
            self._plan_secret_and_config_deletion()
            self._plan_image_name_removal()

    def _delete(self, path: str, keys: Iterable[str], query: str = "") -> None:
        for key in keys:
            target = f"{path}/{strip_namespace(key)}"
            self.operations[target[1:]] = Operation("DELETE", f"{target}?namespace={self._stack}{query}")

    def _warn_of_kept_objects(self, noun: str, keys: Collection[str], reason: str) -> None:
        if keys:
            self.warnings.append(
                f"kept {noun}{'s' * (len(keys) > 1)} {_join_names(map(strip_namespace, keys))}: {reason}"
            )

    def _has_permission(self, permission: str) -> bool:
        return self._call.identity.get_allowed_namespaces(RequiredPermission(Access.OPERATE, permission)).holds(
            self._stack
        )

    def _preview_without_workloads(self) -> Draft:
        """Return a preview of the state after the stack's workloads are deleted.

        Rejections are ignored here, because the cluster would then reject the whole batch anyway.
        """
        draft = Draft(self._state, index=0, time_s=self._call.now_s, command_id=CommandId("removal", 1))
        pipeline = find_stack_pipeline(self._state, self._stack)
        commands: list[AnyCommand] = [] if pipeline is None else [DeletePipeline(pipeline.name)]
        for command in (*commands, *map(DeleteApp, self._apps), *map(DeleteJob, self._jobs)):
            apply_command(draft, command)
        return draft

    def _list_external_volumes(self) -> list[str]:
        mounted = {mount.name for spec in self._specs for mount in spec.all_volume_mounts}
        return sorted(key for key in mounted.difference(self._volumes) if key in self._state.volumes)

    def _plan_leftover_service_deletion(self) -> None:
        """Plan the deletion of a clone's leftover services.

        Most services are deleted with their last app, but user-created ones are not.
        """
        after = self._after.state
        copied = (
            list_clone_created_keys(after, "services", self._stack) if self._has_permission("services:delete") else []
        )
        self._delete("/services", (key for key in copied if not after.apps_by_service.get(key)))

    def _plan_image_name_removal(self) -> None:
        """Plan the removal of a clone's image names. The cluster then deletes the images that nothing uses."""
        folders = {self._state.volumes[key].image for key in list_keys(self._state, "volumes", self._stack)}
        for key in (
            list_clone_created_keys(self._state, "cluster_images", self._stack)
            if self._has_permission("apps:create")
            else ()
        ):
            row = self._state.cluster_images[key]
            if row.digest and row.name not in folders and not list_keys(self._after.state, "apps", self._stack):
                body = {"image": row.name, "namespace": self._stack}
                self.operations[f"image {row.name}"] = Operation("POST", "/images/remove", body)

    def _plan_secret_and_config_deletion(self) -> None:
        needed_by = next(self._list_remaining_data(), "")
        for table, (noun, path, permission) in _DATA.items():
            # The secret with the stack's files is deleted in any case.
            own = [
                key
                for key in list_owned_objects(self._state, table, self._stack)
                if strip_namespace(key) != STACK_LABEL
            ]
            mounted = {
                mount.name
                for spec in self._specs
                for mount in secret_and_config_usage.list_secret_or_config_mounts(spec, table)
            }
            self._warn_of_kept_objects(
                noun, sorted(mounted.difference(own)), "external, or not known to be created by a deploy"
            )
            if needed_by:
                self._warn_of_kept_objects(noun, own, f"{needed_by} remains, and its data may be unusable otherwise")
            elif not self._has_permission(permission):
                self._warn_of_kept_objects(noun, own, f"you lack the permission {permission}")
            else:
                for key in own:
                    if users := self._list_remaining_consumers(table, key):
                        self._warn_of_kept_objects(noun, [key], f"used by {_join_names(users)}")
                    else:
                        self._delete(path, [key])

    def _list_remaining_data(self) -> Iterator[str]:
        """Yield descriptions of the data that outlives the stack, for which any secret may be the password or key.

        Stack backups do not count, because they contain the secrets themselves.
        """
        state, deleted = self._state, set(self._volumes)
        own = {*list_owned_objects(state, "volumes", self._stack), *self._list_external_volumes()}
        for key in list_keys(state, "volumes", self._stack):
            volume = state.volumes[key]
            if volume.snapshot:
                if volume.cloned_from in own and key not in deleted and not volume.is_automatic_snapshot:
                    yield f"snapshot {strip_namespace(key)}"
            elif key in deleted:
                if any(each.last_good for each in state.list_backup_schedules(key)):
                    yield f"a backup of volume {strip_namespace(key)}"
            elif key in own and volume.type not in ("folder", "tmpfs"):
                yield f"volume {strip_namespace(key)}"

    def _list_remaining_consumers(self, table: str, key: str) -> list[str]:
        after = self._after.state
        users = [strip_namespace(each) for each in secret_and_config_usage.list_users(after, table, key)]
        users += secret_and_config_usage.list_other_secret_consumers(after, key) if table == "secrets" else ()
        users += (
            reader
            for reader, _ in secret_and_config_usage.list_cluster_objects_referring_to(
                after, table, self._stack, strip_namespace(key)
            )
        )
        return list(dict.fromkeys(users))


def _join_names(names: Iterable[str]) -> str:
    listed = list(names)
    more = f" and {len(listed) - _MAX_NAMED} more" if len(listed) > _MAX_NAMED else ""
    return ", ".join(listed[:_MAX_NAMED]) + more
