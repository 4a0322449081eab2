"""Finds out whether a repository still has the recovery points that the cluster remembers."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Mapping

from runtime.backups.repository.manifests import Manifests
from runtime.backups.repository.names import POINTS
from runtime.backups.repository.repository import Repository
from runtime.volumes.backups.retries import StoreUnavailable
from runtime.volumes.backups.store import StoreError


async def check_presence(
    repository: Repository, expected: Mapping[str, str], *, with_data: bool = False
) -> AsyncGenerator[tuple[str, str], None]:
    """Yield each stack, and why its point in `expected` cannot be restored, or "". Raises StoreUnavailable.

    That takes a few requests in all. `with_data`, the stacks whose data is missing then follow a second time.
    """
    found: dict[str, str] = {}
    try:
        await repository.check()
        for incarnation in await repository.list_incarnations():
            names = await repository.open_folder(POINTS, incarnation=incarnation).list_sizes()
            found |= {stack: incarnation for stack, point in expected.items() if f"{stack}.{point}" in names}
    except StoreUnavailable:
        raise
    except StoreError as error:
        for stack in expected:
            yield stack, str(error)
        return
    for stack, point in expected.items():
        yield stack, "" if stack in found else f"recovery point {point} is missing in {repository.location}"
    for stack, incarnation in found.items() if with_data else ():
        manifests = Manifests(repository.open_folder(POINTS, incarnation=incarnation), incarnation)
        try:
            await repository.check_point(await manifests.read(f"{stack}.{expected[stack]}"))
        except StoreUnavailable:
            raise
        except StoreError as error:
            yield stack, str(error)
