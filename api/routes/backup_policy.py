"""API routes for the cluster's backup policy, and for the passphrase of its backup repository."""

from collections.abc import Iterator
from contextlib import suppress
from typing import Annotated

from msgspec import Meta, Struct
from msgspec.structs import replace

from api.containers.fan_out import query_nodes
from api.dispatch.backup_repository import request_backup_check, use_repository
from api.dispatch.call import Call, raise_for_problems
from api.http.errors import Conflict, InvalidRequest, NotFound
from api.http.responses import Message, Response
from api.resources.route import Route
from api.views.backup_schedule import S3Body, format_backup_target
from api.views.stack_backup import BackupPolicyDetail, make_backup_policy_detail
from api.views.struct_fields import extract_struct_fields
from consensus.authorization.access import Access
from consensus.commands import DeleteBackupPolicy, SetBackupPolicy, UpdateBackupPolicy
from consensus.log.feature_levels import GUARDED_BACKUPS
from consensus.model.backup import DirectoryTarget, S3Location, S3Target, Target
from consensus.model.backup_policy import (
    NEW_KEEP_HOURS,
    NEW_VERIFY_BUDGET_BYTES,
    POLICY_ID,
    BackupPolicy,
    Hours,
    PolicySettings,
    Schedule,
    TimeZone,
)
from consensus.model.recovery_point import PointRetention, RepositoryAccess
from consensus.queries.backups.stack_backups import (
    APPEND_ONLY,
    NO_POLICY,
    explain_exposed_repository,
    explain_suspended_backups,
)
from runtime.backups.capture.rpcs import PROBE
from runtime.backups.repository.errors import NoRepository, RepositoryExists, WrongPassphrase
from runtime.backups.repository.object_names import CLUSTERS
from runtime.backups.repository.repository import Repository
from runtime.stores.retries import limit_retries_to_seconds
from runtime.stores.store import DeletionRefused, StoreError
from runtime.volumes.results import VolumeError
lazy from runtime.backups.repository.key_file import KEY_FILE, read_key_file, unwrap_key
lazy from runtime.stores.location import open_location
lazy from runtime.stores.s3_store import S3Store

_Passphrase = Annotated[str, Meta(min_length=1, max_length=4096)]


class BackupPolicyChange(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A change to the backup policy's settings. Omitted fields are left unchanged.

    Attributes:
        schedule: when backups run: a cron expression, or ``off``. Initially ``0 3 * * *``.
        time_zone: the IANA time zone of all schedules. Initially UTC.
        verify_schedule: when restores are tested: a cron expression, or ``off``. Initially ``0 5 * * 0``.
        keep_hours: how many hours to keep all recovery points, in addition to those that `keep` retains. Initially 48.
        verify_budget_bytes: how much scheduled restore tests may download per month; 0 for no limit. Initially 50 GiB.
    """

    schedule: Schedule | None = None
    time_zone: TimeZone | None = None
    keep: PointRetention | None = None
    verify_schedule: Schedule | None = None
    keep_hours: Hours | None = None
    verify_budget_bytes: Annotated[int, Meta(ge=0, le=1 << 60)] | None = None


class BackupPolicyBody(BackupPolicyChange, frozen=True, kw_only=True):
    """A request to set up the repository for all backups.

    `passphrase` protects a new repository, or opens an existing one. It is not stored.
    """

    target: DirectoryTarget | S3Body
    passphrase: _Passphrase


class PassphraseBody(Struct, frozen=True, forbid_unknown_fields=True):
    """The new passphrase of the repository."""

    passphrase: _Passphrase


class _GivenRetention(Struct, frozen=True):
    """The periods that a request names. `PointRetention` replaces the omitted ones with defaults."""

    keep: dict[str, int] | None = None


def _require_backup_policy(call: Call) -> BackupPolicy:
    if (policy := call.state.backup_policy) is None:
        raise NotFound(NO_POLICY)
    return policy


async def _merge_policy_settings(call: Call, change: BackupPolicyChange) -> PolicySettings:
    known = call.state.backup_policy
    given = {
        name: value for name, value in extract_struct_fields(BackupPolicyChange, change).items() if value is not None
    }
    new = PolicySettings()
    if call.state.feature_level >= GUARDED_BACKUPS:
        new = PolicySettings(keep_hours=NEW_KEEP_HOURS, verify_budget_bytes=NEW_VERIFY_BUDGET_BYTES)
    if known is None and (cluster := call.state.cluster) and (disabled := cluster.disabled_backup_settings):
        new = disabled
        # A client cannot read a disabled policy, so it cannot fill in the periods that it wants to leave unchanged.
        given["keep"] = replace(disabled.keep, **((await call.decode_body(_GivenRetention)).keep or {}))
    settings = replace(new if known is None else known.settings, **given)
    raise_for_problems(settings.problems())
    return settings


def _require_all_permissions(call: Call) -> None:
    """Require every permission, since the repository's passphrase exposes all the cluster's data, secrets and keys.

    Also raises Conflict if this cluster is a disaster recovery rehearsal.
    """
    for need in call.services.table.needs:
        call.identity.authorise_in_namespace(need, None)
    if call.state.is_restore_rehearsal:
        raise Conflict(explain_suspended_backups(call.state))


async def get_backup_policy(call: Call) -> Response:
    """Get the backup policy."""
    return Response(make_backup_policy_detail(call.state, _require_backup_policy(call), call.now_s))


async def init_backups(call: Call) -> Response:
    """Set up the backup repository.

    This creates or opens the repository, tests it from all nodes, and sends all future backups to it.
    """
    _require_all_permissions(call)
    body, known = await call.decode_body(BackupPolicyBody), call.state.backup_policy
    target, secret_key = parse_backup_target(call, body.target)
    settings = await _merge_policy_settings(call, body)
    command = SetBackupPolicy(RepositoryAccess(target=target, key_sealed=b""), "", settings)
    await call.perform_dry_run(command)
    try:
        with limit_retries_to_seconds():
            if known is not None and known.exposed_to:
                await _refuse_exposed_credentials(call, known, target, secret_key, body.passphrase)
            repository, warnings = await _create_or_open_repository(call, target, secret_key, body.passphrase)
            warnings += await _warn_about_deletion_rules(repository)
    except WrongPassphrase as error:
        raise InvalidRequest(f"passphrase: {error}") from error
    except StoreError as error:
        raise InvalidRequest(f"target: on node {call.deps.nodes.node_id}, {error}") from error
    access = RepositoryAccess(
        target=target, key_sealed=call.deps.seal(repository.key), append_only=repository.is_append_only
    )
    warnings += await _test_repository_from_nodes(call, access)
    await call.propose(replace(command, access=access, repository_id=repository.id))
    if known is not None and known.repository_id == repository.id:
        # The location may hold an outdated copy of the same repository.
        warnings += await request_backup_check(call, sorted(call.state.stack_backups))
    elif known is not None:
        place = format_backup_target(known.access.target)
        if place == format_backup_target(target):
            warnings.append(f"{place} no longer has the earlier repository and its recovery points")
        else:
            warnings.append(f"the earlier recovery points stay in {place}; `hivemind backup restore --from` reads them")
    if exposure := explain_exposed_repository(call.state):
        warnings.append(exposure)
    if known is not None and known.exposed_to:
        warnings += _warn_about_exposed_credentials(known, target)
    if isinstance(target, DirectoryTarget):
        warnings.append("a directory is lost with its machine, unless it is mounted from elsewhere or copied there")
    return Response(make_backup_policy_detail(call.state, _require_backup_policy(call), call.now_s, warnings))


async def _refuse_exposed_credentials(
    call: Call, known: BackupPolicy, target: Target, secret_key: str | None, passphrase: str
) -> None:
    """Require a new key and passphrase for a new repository if a removed node may know the old key and passphrase.

    Raises InvalidRequest, and also StoreError.
    """
    location, node = open_location(target, secret_key), known.exposed_to
    with suppress(NoRepository):
        if (await read_key_file(location)).id == known.repository_id:
            return
        used = set(await location.open(CLUSTERS).list_folders())
        if (cluster := call.state.cluster) is not None and not used.isdisjoint((cluster.id, *cluster.earlier_ids)):
            raise InvalidRequest(f"target: expected a new location, because node {node} may know the key of {location}")
    # The old S3 key may be revoked by now, and the new one may not reach the old location. The check is then skipped.
    with suppress(Conflict), use_repository(call) as repository:
        candidates = [repository.location]
        old = known.access.target
        if isinstance(old, S3Target) and isinstance(target, S3Target) and old.endpoint == target.endpoint:
            candidates.append(open_location(replace(target, bucket=old.bucket, prefix=old.prefix), secret_key))
        for candidate in candidates:
            with suppress(StoreError):
                await unwrap_key(candidate, passphrase)
                raise InvalidRequest(f"passphrase: expected a new one, because node {node} may know this one")


def _warn_about_exposed_credentials(known: BackupPolicy, target: Target) -> Iterator[str]:
    if isinstance(old := known.access.target, S3Target):
        name = f"the S3 key {old.access_key_id}" if old.access_key_id else "the S3 credentials of the nodes"
        is_reused = isinstance(target, S3Target) and target.access_key_id == old.access_key_id
        advice = "run `hivemind backup init` again with a new key, and then revoke" if is_reused else "revoke"
        yield f"node {known.exposed_to} knows {name}: {advice} it at your provider"


async def _warn_about_deletion_rules(repository: Repository) -> list[str]:
    """Return warnings about how the repository's storage handles deletions. Raises StoreError."""
    store, warnings = repository.location.open(), [APPEND_ONLY] * repository.is_append_only
    if isinstance(store, S3Store) and await store.is_versioned(KEY_FILE):
        warnings.append(
            "the bucket is versioned, so deleted backups take up space until a lifecycle rule expires their noncurrent"
            " versions (`hivemind help backing-up`)"
        )
    elif repository.is_append_only:
        warnings.append("the bucket is not versioned, so the key may still be able to overwrite backups")
    return warnings


def parse_backup_target(
    call: Call, given: DirectoryTarget | S3Body, field: str = "target"
) -> tuple[Target, str | None]:
    """Validate a backup target, and return it in stored form with its secret key. Raises InvalidRequest for `field`."""
    target: Target
    if isinstance(given, DirectoryTarget):
        target, secret_key = given, None
    else:
        secret_key = given.secret_access_key
        sealed = None if secret_key is None else call.deps.seal(secret_key.encode())
        target = S3Target(**extract_struct_fields(S3Location, given), secret_key_sealed=sealed)
    raise_for_problems((f"{field}.{name}", text) for name, text in target.problems())
    return target, secret_key


async def _create_or_open_repository(
    call: Call, target: Target, secret_key: str | None, passphrase: str
) -> tuple[Repository, list[str]]:
    """Create the repository or open the existing one, and return it with warnings. Raises StoreError."""
    location, cluster = open_location(target, secret_key), call.state.cluster
    if cluster is None:
        raise Conflict("the cluster is not bootstrapped yet")
    try:
        return await Repository.create(location, passphrase, cluster.id), []
    except RepositoryExists:
        repository = await Repository.unlock(location, passphrase, cluster.id)
        try:
            await repository.probe()
        except DeletionRefused:
            repository.is_append_only = True
        await repository.enable_restic_access(passphrase)
    if set(await repository.list_incarnations()) <= {cluster.id, *cluster.earlier_ids}:
        return repository, []
    return repository, [
        "the repository has backups of another cluster, which are kept: `hivemind backup ls` lists them, and"
        " `hivemind backup restore STACK` restores a stack without deploying it first"
    ]


async def _test_repository_from_nodes(call: Call, access: RepositoryAccess) -> list[str]:
    """Test the repository from all nodes, and return a warning for each unreachable node.

    Raises InvalidRequest if a reachable node cannot use the repository.
    """

    async def probe(node_id: str) -> str:
        try:
            await call.deps.nodes.call(node_id, PROBE, access)
        except VolumeError as error:
            return f"on node {node_id}, {error}"
        return ""

    results, lost = await query_nodes(call.state, None, probe)
    if problems := list(filter(None, results.values()))[:3]:
        if isinstance(access.target, DirectoryTarget):
            problems.append("all nodes must mount the same directory at this path; otherwise use an S3 bucket")
        raise InvalidRequest(f"target: {'; '.join(problems)}")
    return [f"node {each.node_id} was not tested: {each.message}" for each in lost]


async def update_backup_policy(call: Call) -> Response:
    """Change the schedule or the retention of all backups."""
    change, policy = await call.decode_body(BackupPolicyChange), _require_backup_policy(call)
    call.require_row_unchanged("backup_policies", POLICY_ID)
    settings = await _merge_policy_settings(call, change)
    await call.propose(UpdateBackupPolicy(settings))
    return Response(make_backup_policy_detail(call.state, replace(policy, settings=settings), call.now_s))


async def delete_backup_policy(call: Call) -> Response:
    """Stop all backups and disconnect the repository. Its contents are kept."""
    place = format_backup_target(_require_backup_policy(call).access.target)
    await call.propose(DeleteBackupPolicy())
    return Response(Message(name=place, message="Backups are disabled; the repository is kept"))


async def change_backup_passphrase(call: Call) -> Response:
    """Change the backup repository's passphrase. This applies to all its recovery points."""
    _require_all_permissions(call)
    body = await call.decode_body(PassphraseBody)
    with use_repository(call) as repository:
        if repository.is_append_only and not await repository.is_key_file_missing():
            raise Conflict(
                "the S3 key cannot delete the old key files: first run `hivemind backup init` with one that can"
            )
        await repository.change_passphrase(body.passphrase)
    call.note()
    message = "Passphrase changed; keep the new one outside the cluster"
    if repository.is_append_only:
        message = (
            "Key file recreated with this passphrase. To rewrite restic's key files too, run `hivemind backup init`"
            " with an S3 key that can delete, and repeat this command"
        )
    return Response(Message(name=str(repository.location), message=message))


_PATH = "/backups/policy"
ROUTES = (
    Route(
        method="GET",
        path=_PATH,
        access=Access.VIEW,
        permission="cluster:read",
        handler=get_backup_policy,
        answer=BackupPolicyDetail,
    ),
    Route(
        method="PUT",
        path=_PATH,
        access=Access.ADMIN,
        permission="cluster:update",
        handler=init_backups,
        body=BackupPolicyBody,
        answer=BackupPolicyDetail,
        replicated=False,
    ),
    Route(
        method="PATCH",
        path=_PATH,
        access=Access.ADMIN,
        permission="cluster:update",
        handler=update_backup_policy,
        body=BackupPolicyChange,
        answer=BackupPolicyDetail,
    ),
    Route(
        method="DELETE",
        path=_PATH,
        access=Access.ADMIN,
        permission="cluster:update",
        handler=delete_backup_policy,
        answer=Message,
    ),
    Route(
        method="POST",
        path="/backups/passphrase",
        access=Access.ADMIN,
        permission="cluster:update",
        handler=change_backup_passphrase,
        body=PassphraseBody,
        answer=Message,
        replicated=False,
    ),
)
