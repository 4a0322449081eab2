"""Namespace authorization for commands: finds the namespaces that a command touches, and checks permissions.

Nodes, users and settings belong to no namespace, so a permission that is limited to some namespaces does not cover
them.
"""

from collections.abc import Iterator
from typing import Any

from consensus import commands
from consensus.commands.base import CreateRow, DeleteRow, UpdateRow
from consensus.model.namespace import Reach
from consensus.model.ownership import OWNED_TABLES
from consensus.outcomes import Refusal, RefusalCode
from consensus.store.name_resolution import NamespaceOfKey
from consensus.store.state import State
from consensus.store.tables import TABLES, find_command_table, find_namespace, find_row_namespace

NAMED_TABLES = frozenset(table.name for table in TABLES.values() if table.key == "name" and table.namespaced)
"""The tables whose rows are identified by a name that is unique in its namespace. Rows of other tables have ids."""
WORKLOADS = ("apps", "jobs")
"""Apps and jobs share one set of names, because a task refers to its app or job only by name."""


def make_namespace_lookup(state: State, *tables: str) -> NamespaceOfKey:
    """Return a function that maps a row key in `tables` to its namespace.

    It is for use with `consensus.store.name_resolution`.
    """

    def home(key: str) -> str | None:
        return next((found for table in tables if (found := find_namespace(state, table, key)) is not None), None)

    return home


def check_permission_scope(state: State, command: commands.AnyCommand, reach: Reach | None) -> Refusal | None:
    """Return a refusal if the command touches anything outside the user's permission scope, otherwise None."""
    if reach is None:
        return None
    for namespace in list_touched(state, command):
        if namespace is None or namespace not in reach.namespaces:
            where = "everywhere" if namespace is None else f"in namespace/{namespace}"
            return Refusal(code=RefusalCode.DENIED, message=f"this needs permission {reach.permission} {where}")
    return None


def list_touched(state: State, command: commands.AnyCommand) -> Iterator[str | None]:
    """Yield the namespaces in which `command` creates, changes or deletes something. None means cluster-wide.

    Rows that do not exist yield nothing. They are reported when the command is applied.
    """
    match command:
        case commands.DeployApp() | commands.CreateJob():
            yield command.spec.namespace
        case commands.UpdateJob():
            yield command.spec.namespace
            yield from _list_key_namespaces(state, "jobs", command.spec.name)
        case commands.CreateDeployment():
            yield from _list_key_namespaces(state, "apps", command.app)
            if command.change.spec is not None:
                yield command.change.spec.namespace
        case commands.CreateVolume():
            yield command.volume.namespace
            yield from _list_key_namespaces(state, "volumes", command.volume.cloned_from or "")
        case commands.SetVolumePolicy():
            yield from _list_key_namespaces(state, "volumes", command.policy.volume)
        case (
            commands.SetStackBackupSettings()
            | commands.ForgetRecoveryPoint()
            | commands.RecordStackStop()
            | commands.KeepStackRendering()
        ):
            yield command.stack
        case commands.RecordSources():
            yield command.stack
        case commands.CreateClone():
            yield command.row.namespace
        case commands.RequestRestoreTests():
            yield from command.stacks
        case commands.RequestStackBackups():
            yield from command.stacks
            yield from [None] if command.with_state else []
        case commands.CreateBackupSchedule():
            yield from _list_key_namespaces(state, "volumes", command.spec.volume)
        case commands.UpdateBackupSchedule():
            yield from _list_key_namespaces(state, "volumes", command.spec.volume)
            yield from _list_key_namespaces(state, "backup_schedules", command.spec.name)
        case commands.CreateSecret() | commands.CreateConfigFile() | commands.CreateCertificate():
            yield command.row.namespace
        case commands.CreateService() | commands.PushImage() | commands.RemoveImageName():
            yield command.namespace
        case commands.SetOwnership():
            table = OWNED_TABLES[command.row.kind]
            yield from _list_key_namespaces(state, table, command.row.key) if table in NAMED_TABLES else [None]
        case commands.SetDomainPage():
            for name in command.apps:
                yield from _list_key_namespaces(state, "apps", name)
        case commands.ForgetRuns():
            for run_id in command.run_ids:
                yield from _list_key_namespaces(state, "runs", run_id)
        case CreateRow() | UpdateRow() | DeleteRow():
            yield from _list_row_namespaces(state, command)
        case _:
            table, field = _ROWS.get(type(command), ("", ""))
            if not table:
                yield None
            else:
                yield from _list_key_namespaces(state, table, getattr(command, field))


_ROWS: dict[type[commands.Command], tuple[str, str]] = {
    commands.ScaleApp: ("apps", "name"),
    commands.RestartApp: ("apps", "name"),
    commands.StopApp: ("apps", "name"),
    commands.StartApp: ("apps", "name"),
    commands.DeleteApp: ("apps", "name"),
    commands.ExecuteDeployment: ("deployments", "deployment_id"),
    commands.PromoteDeployment: ("deployments", "deployment_id"),
    commands.RollbackDeployment: ("deployments", "deployment_id"),
    commands.DismissDeployment: ("deployments", "deployment_id"),
    commands.SuspendJob: ("jobs", "name"),
    commands.TriggerJob: ("jobs", "name"),
    commands.DeleteJob: ("jobs", "name"),
    commands.EndRun: ("runs", "run_id"),
    commands.BindVolume: ("volumes", "name"),
    commands.BindSource: ("volumes", "name"),
    commands.SeparateSource: ("volumes", "name"),
    commands.ShareVolume: ("volumes", "name"),
    commands.DeleteVolume: ("volumes", "name"),
    commands.ResetVolume: ("volumes", "name"),
    commands.UndoVolume: ("volumes", "name"),
    commands.RestoreDatabase: ("apps", "app"),
    commands.BeginMajorUpgrade: ("apps", "app"),
    commands.AbortMajorUpgrade: ("apps", "app"),
    commands.BeginHandover: ("volumes", "volume"),
    commands.CancelHandover: ("volumes", "volume"),
    commands.PromoteCopy: ("volumes", "volume"),
    commands.RestoreKeptCopy: ("kept_copies", "copy_id"),
    commands.DeleteKeptCopy: ("kept_copies", "copy_id"),
    commands.DeleteBackupSchedule: ("backup_schedules", "name"),
    commands.TriggerBackup: ("backup_schedules", "name"),
    commands.BeginVerification: ("backup_schedules", "name"),
    commands.UpdateService: ("services", "name"),
    commands.DeleteService: ("services", "name"),
    commands.AcknowledgeAlert: ("alerts", "alert_id"),
    commands.UpdateSecret: ("secrets", "name"),
    commands.DeleteSecret: ("secrets", "name"),
    commands.UpdateConfigFile: ("config_files", "name"),
    commands.DeleteConfigFile: ("config_files", "name"),
    commands.ReplaceCertificate: ("certificates", "name"),
    commands.RenewCertificate: ("certificates", "name"),
    commands.DeleteCertificate: ("certificates", "name"),
    commands.UpdatePipeline: ("pipelines", "name"),
    commands.DeletePipeline: ("pipelines", "name"),
    commands.TriggerPipeline: ("pipelines", "name"),
    commands.RollBackPipeline: ("pipelines", "name"),
    commands.SetPipelineHook: ("pipelines", "name"),
    commands.PinHostKey: ("pipelines", "name"),
    commands.PushToPipeline: ("pipelines", "name"),
    commands.EndPreview: ("previews", "id"),
    commands.RerunPipeline: ("pipeline_runs", "run_id"),
    commands.CancelPipelineRun: ("pipeline_runs", "run_id"),
}
"""Maps each single-row command to the row's table and the command field that holds the row's key."""


def _list_row_namespaces(
    state: State, command: CreateRow[Any] | UpdateRow[Any] | DeleteRow[Any]
) -> Iterator[str | None]:
    """Yield the namespaces of the written row, and of the row that is replaced or deleted."""
    table = find_command_table(type(command))
    if not table.namespaced:
        yield None
    elif isinstance(command, DeleteRow):
        yield from _list_key_namespaces(state, table.name, command.name)
    else:
        yield find_row_namespace(state, table, command.row)
        yield from _list_key_namespaces(state, table.name, getattr(command.row, table.key))


def _list_key_namespaces(state: State, table: str, key: str) -> Iterator[str | None]:
    if key in getattr(state, table):
        yield find_namespace(state, table, key)
