"""Checks the integrity of a stack's backups, and summarizes the result.

The summary is stored in the cluster's state. Only `find_damaged_data` downloads file data.
"""

import re

from msgspec import Struct
from msgspec.structs import replace

from consensus.model.backup_policy import CheckReport
from consensus.model.recovery_point import POINT_ID
from consensus.queries.backups.backup_checks import format_truncated_list
from runtime.backups.repository.errors import RepositoryDamaged
from runtime.backups.repository.integrity_findings import IntegrityFindings
from runtime.backups.repository.object_names import POINTS
from runtime.backups.repository.repository import Repository
from runtime.peers.rpc import Service
lazy from runtime.backups.repository.manifests import Manifests

REQUEST_WAIT_S = 5.0
_MAX_EXPLAINED, _MAX_ORPHANS, _MAX_REASON_CHARACTERS = 50, 1000, 2000
"""These limit the size of the log entry, since one lost pack file can damage every recovery point of a stack."""


class CheckProgress(Struct, frozen=True):
    """The progress of a requested check.

    `index` is the Raft log index that contains the results so far. `problem` explains why some results are missing, or
    is "" if none are.
    """

    index: int
    problem: str = ""


CHECK_BACKUPS = Service("backups.check", list[str], CheckProgress)
"""Asks the leader to check these stacks and record the results. It responds within REQUEST_WAIT_S, and continues in the
background.
"""


async def list_manifests(repository: Repository) -> dict[str, dict[str, str]]:
    """Return the id of the cluster that wrote each recovery point, by stack and point ID.

    This takes only a few requests. Raises StoreError.
    """
    await repository.check()
    found: dict[str, dict[str, str]] = {}
    for incarnation in await repository.list_incarnations():
        for name in await repository.open_folder(POINTS, incarnation=incarnation).list_sizes():
            stack, _, point = name.rpartition(".")
            if re.fullmatch(POINT_ID, point):
                found.setdefault(stack, {})[point] = incarnation
    return found


def summarize_check(findings: IntegrityFindings) -> CheckReport:
    newest_first = sorted(findings.damaged, reverse=True)
    damaged = dict.fromkeys(newest_first, "objects are missing or damaged")
    for point in newest_first[:_MAX_EXPLAINED]:
        objects = sorted(findings.damaged[point])
        damaged[point] = f"{format_truncated_list(objects)} {'is' if len(objects) == 1 else 'are'} missing or damaged"
    orphans = sorted(findings.orphans, reverse=True)[:_MAX_ORPHANS]
    return CheckReport(points=tuple(sorted(findings.checked)), damaged=damaged, orphans=tuple(orphans))


async def add_last_good_point_to_report(
    repository: Repository, stack: str, report: CheckReport, point: str, incarnation: str | None
) -> CheckReport:
    """Add the last good backup to a check report that does not include it. Raises StoreError.

    In a restored cluster, that backup may have been written under an earlier cluster id. `incarnation` is the id under
    which its manifest is stored, or None if the manifest is missing.
    """
    damaged = dict(report.damaged)
    if incarnation is None:
        damaged[point] = f"recovery point {point} is missing in {repository.location}"
    else:
        manifests = Manifests(repository.open_folder(POINTS, incarnation=incarnation), incarnation)
        try:
            await repository.check_point(await manifests.read(f"{stack}.{point}"))
        except RepositoryDamaged as error:
            damaged[point] = str(error)[:_MAX_REASON_CHARACTERS]
    return replace(report, points=tuple(sorted((*report.points, point))), damaged=damaged)


async def find_damaged_data(repository: Repository, stack: str, point: str, incarnation: str) -> str:
    """Download a recovery point's data, and describe the first damage, or return "". Raises StoreError."""
    manifests = Manifests(repository.open_folder(POINTS, incarnation=incarnation), incarnation)
    try:
        manifest = await manifests.read(f"{stack}.{point}")
        await repository.verify_objects(manifest, await repository.list_objects(manifest))
    except RepositoryDamaged as error:
        return str(error)[:_MAX_REASON_CHARACTERS]
    return ""
