"""Convert PostgreSQL data to a newer major version by dump and restore, in a new copy of its volume.

`pg_upgrade` needs the binaries of both versions in one file system, and an image has only one version. So the old image
serves a snapshot of the volume, and the new image loads a dump of it. This also rebuilds all indexes with the
collations of the new image.

The service is first started with the new image on an empty PostgreSQL cluster, to check that the new version accepts
its arguments and files. The load then runs in the same container, in a second server with the same configuration but
without workers.
"""

import posixpath
import re
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from importlib.resources import files
from pathlib import Path

import trio
from msgspec import Struct
from msgspec.structs import replace

from consensus.model.app_spec import AppSpec
from consensus.model.database import DataFacts, ServerImage
from consensus.model.namespace import strip_namespace
from consensus.queries.volumes.databases import apply_server_image, find_data_mount
from runtime.databases.startup_dry_run import StartFailed, StartupDryRuns
from runtime.databases.upgrade_first_start import hash_copy_control_file
from runtime.databases.workbench import (
    ROOT,
    Workbench,
    WorkContainer,
    get_path_in_helper_container,
    make_volume_copy_mount,
)
from runtime.tasks.major_version_check import map_container_path_to_volume
from runtime.volumes.data import VolumeData
from runtime.volumes.results import DatabaseFailed

_VERSION = re.compile(r"\(PostgreSQL\) ([0-9]+)")
_MAX_LOSS_WARNINGS = 20
_MAX_LOSS_WARNING_LENGTH = 1000


class DataMountLayout(Struct, frozen=True):
    """The volume's mount path for the new image ("" if unchanged), and the data directory within the volume."""

    mount_path: str
    directory: str


def choose_data_mount_layout(spec: AppSpec, volume: str, data_directory: str) -> DataMountLayout:
    """Choose a volume mount that contains the container path `data_directory`. Raises DatabaseFailed."""
    place = map_container_path_to_volume(spec, data_directory or "/")
    if place is not None and place[0] == volume:
        return DataMountLayout("", place[1])
    # The official image of version 18 expects the volume one level higher.
    if (mount := find_data_mount(spec, volume)) is not None:
        parent = posixpath.dirname(posixpath.normpath(mount.mount_path))
        moved = replace(spec, volumes=[replace(mount, mount_path=parent) if m is mount else m for m in spec.volumes])
        is_free = parent != "/" and all(posixpath.normpath(each.mount_path) != parent for each in spec.volumes)
        if (
            is_free
            and (place := map_container_path_to_volume(moved, data_directory or "/")) is not None
            and place[0] == volume
        ):
            return DataMountLayout(parent, place[1])
    raise DatabaseFailed(
        f"{spec.image} keeps its data in {data_directory or 'an unknown place'}, which is not in volume"
        f" {strip_namespace(volume)}: set PGDATA in the app to the current data directory first"
    )


class ConversionRequest(Struct, frozen=True, kw_only=True):
    """A request to convert a database's data to another major version.

    Attributes:
        is_trial: whether this is a dry run, in which the service keeps running and the result is discarded.
        has_rows: False to load only the schemas.
    """

    spec: AppSpec
    data: DataFacts
    to: ServerImage
    is_trial: bool
    has_rows: bool = True


class ConversionResult(Struct, frozen=True, kw_only=True):
    """The result of a conversion: a volume copy that holds the converted data.

    Attributes:
        warnings: descriptions of anything that was not migrated or could not be checked.
        control_digest: the digest of the copy's `pg_control` file; see `PostUpgradeStartInfo`.
    """

    engine_name: str
    layout: DataMountLayout
    major: int
    warnings: tuple[str, ...]
    control_digest: str


def read_upgrade_losses_sql() -> str:
    return (files(__package__) / "upgrade_losses.sql").read_text()


def parse_loss_warnings(output: str) -> list[str]:
    """Parse the output of the `list_losses` step into warnings about objects that the upgrade will lose.

    The lines contain user-chosen names, so they are made printable and limited in length and number.
    """
    lines = [
        "".join(c if c.isprintable() else " " for c in line[:_MAX_LOSS_WARNING_LENGTH])
        for line in output.split("\n")
        if line
    ]
    rest = len(lines) - _MAX_LOSS_WARNINGS
    return (
        lines
        if rest <= 0
        else [*lines[:_MAX_LOSS_WARNINGS], f"There are {rest} more such warnings about other databases"]
    )


class MajorVersionConverter:
    """Runs major-version conversions in helper containers. All methods raise VolumeError."""

    def __init__(self, data: VolumeData, workbench: Workbench, rehearsals: StartupDryRuns) -> None:
        self._data = data
        self._workbench = workbench
        self._rehearsals = rehearsals

    async def convert(self, job: ConversionRequest) -> ConversionResult:
        """Convert the data into a new volume copy, which the caller must then record in the cluster state.

        In a dry run, the copy has already been removed when this returns.
        """
        spec, data, name = job.spec, job.data, job.data.volume
        new_spec = apply_server_image(spec, name, job.to)
        variables = {
            "DATA": get_path_in_helper_container(data.directory),
            "PRELOADED": data.preloaded,
            "SUPERUSER": data.superuser,
        }
        async with self._data.create_draft_copy(name, name, is_clone=True, is_kept=not job.is_trial) as copy:
            async with AsyncExitStack() as stack:
                work = await stack.enter_async_context(self._workbench.make_work_directory())
                new = await stack.enter_async_context(self._workbench.open(new_spec, copy.name, work, **variables))
                version, pgdata, user = [*(await new.run_script_function("describe_image", ROOT)).split("\n"), "", ""][
                    :3
                ]
                if (match := _VERSION.search(version)) is None or int(match[1]) <= data.major:
                    found = f"PostgreSQL {match[1]}" if match else "no PostgreSQL"
                    raise DatabaseFailed(f"{new_spec.image} has {found}: expected a later version than {data.major}")
                layout = choose_data_mount_layout(new_spec, name, spec.env.get("PGDATA") or pgdata)
                new_spec = apply_server_image(spec, name, replace(job.to, mount_path=layout.mount_path))
                old_owner = await stack.enter_async_context(self._run_old_server(job, work, variables))
                target = get_path_in_helper_container(layout.directory)
                await new.run_script_function("clear", ROOT, NEW=target, OWNER=user)
                await new.run_script_function("initialize", user)
                warnings = parse_loss_warnings(
                    await new.run_script_function("list_losses", user, QUERY=read_upgrade_losses_sql())
                )
                await new.run_script_function(
                    "furnish", ROOT, NEW=target, OWNER=user if spec.user is None else old_owner
                )
                variables |= {"NEW": target, "PART": "" if job.has_rows else "schemas"}
                try:
                    owner = await self._load_dump_in_service(job, new_spec, copy.name, new, variables)
                except StartFailed as failure:
                    warnings.append(await self._diagnose_start_failure(job, failure))
                    owner = await _chown_to_server_user(new, target)
                    await new.run_script_function("load_alone", owner, **variables)
                await new.run_script_function("assemble", ROOT, NEW=target, OWNER=owner)
            digest = await trio.to_thread.run_sync(hash_copy_control_file, name, Path(copy.path), layout.directory)
        return ConversionResult(
            engine_name=copy.name, layout=layout, major=int(match[1]), warnings=tuple(warnings), control_digest=digest
        )

    @asynccontextmanager
    async def _run_old_server(
        self, job: ConversionRequest, work: Path, variables: dict[str, str]
    ) -> AsyncIterator[str]:
        """Serve a snapshot with the old image, and yield the owner of its data."""
        name = job.data.volume
        async with (
            self._data.create_draft_copy(name, name, is_clone=True, is_kept=False) as copy,
            self._rehearsals.prepare_service(job.spec, name, copy.name) as service,
            self._workbench.open_with_mounts(
                job.spec, [make_volume_copy_mount(copy.name)], work, variables, service.container
            ) as bench,
        ):
            owner = (await bench.run_script_function("print_owner", ROOT)).strip()
            await bench.run_script_function("serve", owner, IS_STOPPED="" if job.is_trial else "yes")
            yield owner

    async def _load_dump_in_service(
        self, job: ConversionRequest, spec: AppSpec, engine_name: str, new: WorkContainer, variables: dict[str, str]
    ) -> str:
        """Load the dump inside the service's own container, and return the user that owns the loaded data.

        If the service does not start, raises StartFailed before anything is loaded.
        """
        async with (
            self._rehearsals.prepare_service(spec, job.data.volume, engine_name) as service,
            self._rehearsals.start(service, new, variables["NEW"], **variables) as bench,
        ):
            owner = await _chown_to_server_user(new, variables["NEW"])
            await bench.run_script_function("load_as_service", owner)
        return owner

    async def _diagnose_start_failure(self, job: ConversionRequest, failure: StartFailed) -> str:
        """Handle a failed test start of the new image.

        Returns a warning if the current image also fails to start in isolation, since the test then proves nothing.
        Otherwise raises DatabaseFailed.
        """
        if failure.is_bad_configuration or await self._can_start_old_image(job):
            advice = "Change the service so that both versions accept it, and deploy that first"
            raise DatabaseFailed(f"the service does not start with {job.to.image}: {failure}. {advice}") from failure
        return (
            "The service's arguments and files were not checked, and the load does not use its settings, because"
            f" neither version starts without its network, sidecars and init containers: {failure}"
        )

    async def _can_start_old_image(self, job: ConversionRequest) -> bool:
        name = job.data.volume
        async with (
            self._data.create_draft_copy(name, name, is_clone=True, is_kept=False) as copy,
            self._workbench.make_work_directory() as work,
            self._workbench.open(job.spec, copy.name, work) as observer,
            self._rehearsals.prepare_service(job.spec, name, copy.name) as service,
        ):
            try:
                async with self._rehearsals.start(service, observer, get_path_in_helper_container(job.data.directory)):
                    return True
            except StartFailed:
                return False


async def _chown_to_server_user(bench: WorkContainer, target: str) -> str:
    """Chown the PostgreSQL cluster used for the load to the owner of `target`, and return that user.

    The image's entrypoint has chosen the owner of `target`.
    """
    owner = (await bench.run_script_function("print_owner", ROOT, DATA=target)).strip()
    await bench.run_script_function("hand_over", ROOT, NEW=target, OWNER=owner)
    return owner
