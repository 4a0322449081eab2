"""Failure impact analysis: what happens to the cluster, domains, apps and volumes if a machine fails."""

from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Literal

from msgspec import Struct

from api.views.durable_responses import make_durability_view
from api.views.volume_replication import ReplicationView
from consensus.encoding.timestamp import format_utc
from consensus.model.app import App
from consensus.model.backup import BackupSchedule
from consensus.model.namespace import format_for_command, strip_namespace
from consensus.model.node import NodeStatus
from consensus.model.task import Task
from consensus.model.volume import Volume
from consensus.queries.backups.data_protection import (
    find_best_backup_schedule,
    list_app_writable_local_volumes,
    list_task_writable_local_volumes,
)
from consensus.queries.backups.recovery_options import RecoveryOption, find_best_recovery_option
from consensus.queries.backups.stack_backups import find_last_backup_of_volume, is_excluded
from consensus.queries.network.floating_addresses import list_candidate_nodes
from consensus.queries.volumes.databases import find_synchronous_standby_node, list_volume_databases
from consensus.store import secondary_indexes
from consensus.store.anonymous_volumes import list_anonymous_mounts
from consensus.store.state import State

Outcome = Literal["lost", "waits", "unknown", "moves", "survives"]
"""The possible impacts of a machine failure, from worst to best."""
_ORDER: Sequence[Outcome] = ("lost", "waits", "unknown", "moves", "survives")
_ADD_NODES = "run at least three nodes; `hivemind node add` adds one"


class Fate(Struct, frozen=True, kw_only=True):
    """The impact on one object if one machine fails permanently.

    Attributes:
        name: the object's name without its namespace. Empty for the cluster and for the domains.
        outcome: ``survives`` if there is no downtime. ``moves`` if it fails over to another node automatically.
            ``waits`` if it is unavailable until the machine returns or a user intervenes. ``lost`` if at least the data
            written since its last backup is lost. ``unknown`` if the cluster cannot tell.
        remedy: the change that would remove this risk. Empty if there is none.
        backed_up_at: for a volume, when its last successful backup started.
        verified_at: for a volume, when a backup was last read back and found intact.
    """

    node_id: str
    kind: Literal["cluster", "domains", "app", "volume"]
    name: str = ""
    namespace: str | None = None
    outcome: Outcome
    message: str
    remedy: str = ""
    backed_up_at: str | None = None
    verified_at: str | None = None


class Survival(Struct, frozen=True, kw_only=True):
    """A failure impact report: the impact of a machine failure on each object, worst first.

    `outcome` is the worst impact, or ``survives`` if nothing is affected.
    """

    outcome: Outcome
    fates: list[Fate]


def summarise_failure_impact(fates: Sequence[Fate]) -> Survival:
    ordered = sorted(fates, key=lambda each: (_ORDER.index(each.outcome), each.node_id))
    return Survival(outcome=ordered[0].outcome if ordered else "survives", fates=ordered)


def list_hosting_nodes(state: State, apps: Sequence[App]) -> set[str]:
    """Return the nodes that hold replicas or data of the apps."""
    of_tasks = {task.node_id for app in apps for task in state.list_app_tasks(app.name) if _is_active_app_replica(task)}
    of_volumes = {volume.node_id for app in apps for volume in list_app_writable_local_volumes(state, app)}
    return {node_id for node_id in of_tasks | of_volumes if node_id is not None and node_id in state.nodes}


def _is_active_app_replica(task: Task) -> bool:
    return task.wanted and not task.run and not task.has_completed


class NodeFailureImpact:
    """Evaluates the impact of permanently losing the node `node_id`.

    Args:
        voters: the IDs of the Raft voters.
        homeless: maps each app whose replicas would fit on no other node to the reason.
        find_copies: returns the replication status of a volume, or None if it is not replicated.
    """

    def __init__(
        self,
        state: State,
        node_id: str,
        *,
        voters: Sequence[str],
        homeless: Mapping[str, str],
        find_copies: Callable[[Volume], ReplicationView | None],
    ) -> None:
        self._state = state
        self._node_id = node_id
        self._homeless = homeless
        self._find_copies = find_copies
        self._others = {node.id for node in state.nodes.values() if node.status is NodeStatus.READY} - {node_id}
        self.keeps_quorum = 2 * len(self._others.intersection(voters)) > len(voters)

    def list_impacts(self, apps: Sequence[App], volumes: Sequence[Volume] = ()) -> Iterator[Fate]:
        """Yield the impact of the node's failure on the Raft quorum, and on the replicas and volumes of `apps`.

        `volumes` lists additional volumes to evaluate.
        """
        if not self.keeps_quorum:
            message = "the cluster has no leader without it, so nothing is moved, deployed or renewed"
            yield Fate(node_id=self._node_id, kind="cluster", outcome="waits", message=message, remedy=_ADD_NODES)
        data = {
            each.name: each
            for each in (*volumes, *(v for app in apps for v in list_app_writable_local_volumes(self._state, app)))
        }
        yield from (
            self._evaluate_volume_impact(each) for _, each in sorted(data.items()) if each.node_id == self._node_id
        )
        yield from filter(None, map(self._evaluate_app_impact, apps))

    def evaluate_domain_impact(self) -> Fate:
        """Return the impact on domains.

        It may be `unknown`, because the cluster does not know which nodes the DNS records point to.
        """
        outcome: Outcome = "unknown"
        message = "the other nodes serve all domains, but only for visitors whose DNS points to them"
        remedy = "give each domain a record for each node, or one for a floating address: `hivemind help domains`"
        floating = [
            row.address
            for row in self._state.addresses.values()
            if any(node.id in self._others for node in list_candidate_nodes(self._state, row))
        ]
        if not self._others:
            outcome, message, remedy = "waits", "no other node serves the domains", _ADD_NODES
        elif floating:
            outcome, message, remedy = "moves", f"domains that point to {min(floating)} move with that address", ""
        return Fate(node_id=self._node_id, kind="domains", outcome=outcome, message=message, remedy=remedy)

    def _evaluate_app_impact(self, app: App) -> Fate | None:
        tasks = [task for task in self._state.list_app_tasks(app.name) if _is_active_app_replica(task)]
        here = [task for task in tasks if task.node_id == self._node_id]
        if not here:
            return None
        serving = sum(task.node_id != self._node_id and self._state.serves(task) for task in tasks)
        outcome, message, remedy = self._evaluate_rescheduling(app, here[0])
        if serving:
            outcome, message, remedy = (
                "survives",
                f"{serving} of its {len(tasks)} replicas keep serving on other nodes",
                "",
            )
        return Fate(
            node_id=self._node_id,
            kind="app",
            name=strip_namespace(app.name),
            namespace=app.spec.namespace,
            outcome=outcome,
            message=message,
            remedy=remedy,
        )

    def _evaluate_rescheduling(self, app: App, task: Task) -> tuple[Outcome, str, str]:
        """Return the outcome, message and remedy for a replica, assuming that it is the app's only one."""
        state, argument = self._state, format_for_command(app.name, app.spec.namespace)
        anonymous = {mount.volume for mount in list_anonymous_mounts(state, task)}
        mounted = (state.volumes.get(mount.name) for mount in state.resolve_task_spec(task).all_volume_mounts)
        tied = [each for each in mounted if each is not None and each.is_bound and each.name not in anonymous]
        stuck = next((each for each in tied if not self._can_volume_fail_over(each)), None)
        if stuck is not None:
            return (
                "waits",
                f"it waits for its data in volume {strip_namespace(stuck.name)}",
                self._advise_replication(stuck),
            )
        if not self.keeps_quorum:
            return "waits", "it is not moved without a leader", _ADD_NODES
        if tied:
            return "moves", "it starts on the node with the replica of its data, in about 15 s", ""
        if app.spec.is_global or app.spec.keep_lost:
            why = "it runs on no other node" if app.spec.is_global else "it must never run twice (`keep_lost`)"
            return "waits", why, f"run it on a second node, too: `hivemind app info {argument}` shows where it may run"
        if obstacle := self._homeless.get(app.name) if not anonymous else "":
            return (
                "waits",
                f"it fits on no other node: {obstacle}",
                "add a node that fits, or lower its resource requests",
            )
        if list_task_writable_local_volumes(state, task):
            return "moves", "after some minutes it starts on another node, without its anonymous volumes", ""
        return (
            "moves",
            "it starts on another node within seconds",
            f"run two replicas, for zero downtime: `hivemind scale {argument} 2`",
        )

    def _can_volume_fail_over(self, volume: Volume) -> bool:
        copies = self._find_copies(volume)
        return copies is not None and copies.auto_failover and self.keeps_quorum

    def _is_named_volume(self, volume: Volume) -> bool:
        """Return whether the volume is a named local volume, as opposed to a replica's anonymous volume."""
        return volume.type == "local" and not self._state.get_indexed_keys(
            secondary_indexes.APP_VOLUMES_BY_VOLUME, volume.name
        )

    def _advise_replication(self, volume: Volume) -> str:
        argument, copies = format_for_command(volume.name, volume.namespace), self._find_copies(volume)
        if volume.type == "hostpath":
            return "a host path cannot be replicated, so copy its files to a new volume: see `hivemind help volumes`"
        if not self._is_named_volume(volume):
            return "keep the data in a named volume, which can be replicated and backed up"
        if len(self._others) < 2 or not self.keeps_quorum:
            return _ADD_NODES
        if copies is None or copies.wanted == 1:
            return f"replicate it to another node: `hivemind volume update {argument} --copies 2`"
        return f"fix what blocks its failover: {copies.manual_because}; see `hivemind volume info {argument}`"

    def _evaluate_volume_impact(self, volume: Volume) -> Fate:
        copies, schedule = self._find_copies(volume), find_best_backup_schedule(self._state, volume.name)
        recovery = find_best_recovery_option(self._state, volume, without_node=True)
        schedule = schedule if recovery is None else recovery.schedule
        good = find_last_backup_of_volume(self._state, volume) if schedule is None else schedule.last_good
        verified = None if schedule is None else schedule.last_verification
        backups = self._advise_backups(volume, schedule)
        outcome: Outcome
        if copies is not None and self._can_volume_fail_over(volume):
            outcome, remedy = "moves", backups
            message = f"a replica takes over, and lacks at most the last {copies.max_loss:g} s"
            databases = list_volume_databases(self._state, volume.name)
            if names := [
                strip_namespace(each.app) for each in databases if find_synchronous_standby_node(self._state, each)
            ]:
                message = f"a replica takes over, and database {', '.join(names)} loses no acknowledged commit"
            elif (durability := make_durability_view(self._state, volume.namespace)) and durability.state == "active":
                message += ", but no write that a durable response has acknowledged"
        elif copies is not None and any(
            each.role == "copy" and each.state in ("ready", "late") for each in copies.copies
        ):
            outcome, remedy = "waits", self._advise_replication(volume)
            message = f"a replica has the data, but must be promoted: {copies.manual_because or 'there is no leader'}"
        else:
            outcome = "lost"
            remedy = backups if good is None and len(self._others) < 2 else self._advise_replication(volume)
            message = _describe_data_loss(recovery)
        return Fate(
            node_id=self._node_id,
            kind="volume",
            name=strip_namespace(volume.name),
            namespace=volume.namespace,
            outcome=outcome,
            message=message,
            remedy=remedy,
            backed_up_at=None if good is None else format_utc(good.started_at_s),
            verified_at=None if verified is None or verified.error else format_utc(verified.ended_at_s),
        )

    def _advise_backups(self, volume: Volume, schedule: BackupSchedule | None) -> str:
        """Return advice on backing up the volume, or "" if its backups are in order.

        Replication does not protect against a deleted table, so a replicated volume needs backups too.
        """
        if volume.type != "local":
            return self._advise_replication(volume)
        if schedule is None:
            if self._state.backup_policy is None:
                return "set up backups: `hivemind backup init LOCATION --passphrase-file FILE`"
            if is_excluded(self._state, volume):
                return "it is excluded from backups: `hivemind backup set --help` shows how to include it"
            has_backup = find_last_backup_of_volume(self._state, volume) is not None
            return "" if has_backup else f"make its first backup: `hivemind backup run {volume.namespace}`"
        argument = format_for_command(schedule.name, volume.namespace)
        if schedule.last_good is None:
            return f"make its first backup: `hivemind volume backup-schedule run {argument}`"
        is_proved = schedule.last_verification is not None and not schedule.last_verification.error
        return "" if is_proved else f"verify its backup: `hivemind volume backup-schedule verify {argument}`"


def _describe_data_loss(recovery: RecoveryOption | None) -> str:
    if recovery is None:
        return "all its data is lost"
    message = "everything written since its last backup is lost"
    if recovery.kind == "archive":
        message = f"{recovery.source} restores it, without {recovery.data_loss_description}"
    if recovery.directory:
        rest = "but the archive is lost, too" if recovery.kind == "archive" else "and so are the backups"
        message += f", {rest}, unless {recovery.directory} is on another machine"
    return message
