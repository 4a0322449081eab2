"""The ``hivemind admin restore`` command, which recreates a cluster from backups or a state file."""

import socket
import time
from pathlib import Path
from typing import Any
lazy import os

import click

from hivemind.cli.commands.admin.files import (
    exit_on_file_errors,
    exit_with_error,
    make_data_dir_option,
    show_missing_resources,
)
from hivemind.cli.commands.admin.linux import require_linux
from hivemind.cli.inputs.backup_options import (
    location_options,
    parse_backup_location,
    passphrase_option,
    point_option,
)
from hivemind.system.interruptible import run_interruptible
from hivemind.terminal.notes_and_exit_codes import warn
lazy from consensus.clock_steps import TOLERANCE_S
lazy from consensus.encoding.timestamp import format_utc
lazy from consensus.model.sizes_and_durations import format_duration
lazy from consensus.queries.deploys.git_stacks import find_stack_pipeline
lazy from consensus.queries.stacks.stack_history import describe_deploys_lost_by_restore
lazy from hivemind.config import ConfigError, generate_node_id, load
lazy from hivemind.lifecycle.errors import StartupError
lazy from hivemind.machine.cluster_restore import restore_cluster
lazy from hivemind.machine.systemd_service import ServiceError
lazy from hivemind.node.host.lockfile import AlreadyRunning
lazy from hivemind.recovery import (
    backup_file,
    cluster_restore_plan,
    portable_settings,
    restore_from_state_backup,
    unused_node,
)
lazy from hivemind.recovery.cluster_restore_plan import ClusterRestorePlan
lazy from hivemind.recovery.restore_from_state_backup import RestoreSummary
lazy from hivemind.settings import NODE_ID
lazy from runtime.backups.clusters.incarnations import format_time
lazy from runtime.backups.repository.repository import Repository
lazy from runtime.peers.errors import IdentityBroken, IdentityMissing
lazy from runtime.stores.store import StoreError

CONFIG_OPTION = click.option(
    "--config",
    type=click.Path(exists=True, dir_okay=False, path_type=Path),
    help="Daemon config file, which may set the data directory and node name.",
)


@click.command()
@click.argument("file", metavar="LOCATION|FILE")
@click.option(
    "--data-dir",
    type=click.Path(file_okay=False, path_type=Path),
    help="Directory to create the node in (default: as for `daemon`).",
)
@CONFIG_OPTION
@click.option("--name", help="ID of the first node (default: the ID of a lost single node, or from the hostname).")
@passphrase_option(required=False)
@location_options
@point_option
@click.option("--cluster", metavar="ID", help="Cluster to restore, if LOCATION has several.")
@click.option("--host-path", "host_paths", multiple=True, metavar="PATH", help="Also restore this host path.")
@click.option("--rehearsal", is_flag=True, help="Test restore: suspend everything that contacts external systems.")
@make_data_dir_option(
    "--key-from",
    required=False,
    text="With FILE: an old node's data directory, or a copy of its `identity`, to decrypt the secrets.",
)
@click.option("--reset-admin-password", "reset_admin", is_flag=True, help="Generate and print a new admin password.")
def restore(
    file: str,
    data_dir: Path | None,
    config: Path | None,
    name: str | None,
    key_from: Path | None,
    reset_admin: bool,
    **options: Any,
) -> None:
    """Disaster recovery: recreate a lost cluster from backups. `./scripts/install --restore` runs this for you.

    LOCATION is the directory or s3://BUCKET/PREFIX given to `backup init`, and restores everything. A FILE from `admin
    backup` restores only the state, without volumes and images.

    Creates the first node's data directory, and lists what the new cluster lacks; start the daemon afterwards. The CA
    and join token are new, and users must log in again.
    """
    require_linux()
    data_dir, name = resolve_data_dir_and_name(config, data_dir, name)
    is_repository = "://" in file or Path(file).is_dir()
    if is_repository:
        if key_from is not None:
            raise click.UsageError("--key-from: expected a FILE; a repository has the keys itself")
        done = _restore_repository(file, data_dir, config, name, reset_admin, **options)
    elif any(options.values()):
        raise click.UsageError(f"LOCATION: expected a directory or s3://BUCKET/PREFIX with these options, got {file!r}")
    else:
        done = _restore_file(Path(file), data_dir, name, key_from, reset_admin)
    show_missing_resources([*done.unreadable, *done.lacks])
    if config is None:
        click.echo(f"Start the node:  systemctl start hivemind, or hivemind daemon --data-dir {data_dir}")
        if is_repository:
            click.echo(f"Follow it:       hivemind admin wait-restored --data-dir {data_dir}")
        click.echo("Add more nodes:  hivemind cluster token")
    if done.admin_password is not None:
        click.echo(f"Admin password (shown only now): {done.admin_password}")


def resolve_data_dir_and_name(config: Path | None, data_dir: Path | None, name: str | None) -> tuple[Path, str | None]:
    """Return the data directory and the node name that the daemon will use. Raises click.UsageError."""
    if name and not NODE_ID.fullmatch(name):
        raise click.BadParameter(f"expected an id of a-z, 0-9, '.' and '-', got {name!r}", param_hint="--name")
    if data_dir is not None and config is None:
        return data_dir, name
    try:
        settings = load({}, os.environ, config)
    except ConfigError as error:
        raise click.UsageError(str(error)) from error
    return data_dir or settings.data_dir, name or settings.name


def _generate_node_name() -> str:
    return generate_node_id(socket.gethostname())


def _restore_file(
    file: Path, data_dir: Path, name: str | None, key_from: Path | None, reset_admin: bool
) -> RestoreSummary:
    node_id = name or _generate_node_name()
    try:
        done = restore_from_state_backup.restore(
            file, data_dir, node_id=node_id, key_from=key_from, reset_admin=reset_admin
        )
    except (*backup_file.BACKUP_ERRORS, IdentityBroken, IdentityMissing) as error:
        exit_with_error(error)
    _show_restore_summary(done)
    if key_from is None:
        click.echo(f"The secrets of cluster {done.previous_cluster} cannot be decrypted without --key-from.")
    elif done.unreadable:
        click.echo(f"Some values were encrypted with a later key than those in {key_from}.")
    return done


def _restore_repository(
    location: str,
    data_dir: Path,
    config: Path | None,
    name: str | None,
    reset_admin: bool,
    *,
    passphrase: str | None,
    point: str | None,
    cluster: str | None,
    host_paths: tuple[str, ...],
    rehearsal: bool,
    **s3: Any,
) -> RestoreSummary:
    if passphrase is None:
        raise click.UsageError("--passphrase-file is required with LOCATION")
    if rehearsal and host_paths:
        raise click.UsageError("--host-path: expected no --rehearsal, because production may share the path")
    given = parse_backup_location(location, s3)

    async def read() -> ClusterRestorePlan:
        repository = await Repository.unlock(given.open(), passphrase)
        return await cluster_restore_plan.plan_cluster_restore(
            repository, point=point, cluster=cluster, host_paths=host_paths
        )

    with exit_on_file_errors():
        try:
            unused_node.require_no_cluster_in_use(data_dir)
            plan = run_interruptible(read)
            # Reuse the ID of a lost single node, because placement constraints and host path volumes may refer to it.
            lost = list(plan.image.state.nodes)
            node_id = name or (lost[0] if len(lost) == 1 else _generate_node_name())
            done = restore_cluster(
                plan,
                data_dir,
                given.target,
                given.secret_key,
                node_id=node_id,
                rehearsal=rehearsal,
                reset_admin=reset_admin,
            )
        except (StoreError, ServiceError, AlreadyRunning, StartupError) as error:
            exit_with_error(error)
        unset = plan.saved.settings if config is None else portable_settings.add_missing(plan.saved.settings, config)
    _show_restore_summary(done)
    _show_stacks(plan)
    if unset:
        warn(f"give the daemon these settings of the lost node: {'; '.join(map(': '.join, unset.items()))}")
    return done


def _show_restore_summary(done: RestoreSummary) -> None:
    counts = f"{done.apps} app{'s' * (done.apps != 1)} and {done.users} user{'s' * (done.users != 1)}"
    click.echo(f"Restored {counts} from index {done.index} as cluster {done.cluster}.")
    date, age_s = format_utc(done.date_s)[:16].replace("T", " "), time.time() - done.date_s
    age = f"{format_duration(max(1.0, age_s))} ago"
    if age_s < -TOLERANCE_S:
        age = "which is in the future: its clock was wrong, or this machine's is"
    click.echo(f"The backup is from {date} UTC, {age}. Later changes are lost, including password changes.")
    ranges, encryption = ", ".join((*done.network.ranges, *done.network.ranges6)), done.network.encryption
    click.echo(f"Its network is as before: {ranges}, services {done.network.service_range}, encryption {encryption}.")


def _show_stacks(plan: ClusterRestorePlan) -> None:
    for stack in plan.stacks:
        what = "data" if stack.contents is None else "code, secrets and data"
        databases = ", ".join(each.app for each in stack.volumes if each.replays_wal and each.app)
        wal = f", and the later commits of database {databases}" if databases else ""
        click.echo(f"Stack {stack.point.name} gets its {what} of {format_time(stack.point.at_s)}{wal}.")
        if stack.contents is not None:
            _show_reverted_deploys(plan, stack.point.name, stack.point.at_s)
    for note in plan.notes:
        click.echo(f"{note[0].upper()}{note[1:]}.")
    for warning in plan.warnings:
        warn(warning)


def _show_reverted_deploys(plan: ClusterRestorePlan, stack: str, at_s: float) -> None:
    if reverted := describe_deploys_lost_by_restore(plan.image.state, stack, at_s):
        advice = "Deploy it again"
        if find_stack_pipeline(plan.image.state, stack) is not None:
            advice = f"Unless it catches up automatically, run `hivemind pipeline trigger {stack} -n {stack}`"
        click.echo(f"  This undoes {reverted}. {advice}.")
