"""Check that an app catalog template mounts its volumes where its images store their data.

The results are corrections for wrong mount paths, and warnings about data outside named volumes. This module does no
I/O.
"""

import posixpath
import re
from collections.abc import Iterator, Mapping

from msgspec import Struct

from api.deploy_engine.model.desired_state import DesiredObjects
from api.formats.compose.extensions.databases import list_command_line_words
from api.stacks.catalog.database_servers import DatabaseServerLayout, detect_database_server, is_at_or_below
from api.stacks.catalog.image_metadata import Facts
from api.stacks.catalog.project_draft import ProjectDraft, split_mount
from consensus.model.anonymous_volume import list_container_anonymous_paths
from consensus.model.app_spec import AppSpec
from consensus.model.mounts import VolumeMount
from runtime.engine.image_metadata import ImageFacts

Corrections = dict[str, dict[str, str]]
"""A mapping from service name to that service's mount path corrections: `{wrong path: correct path}`."""
_OTHER_USE = re.compile(
    r"^/(etc|run|tmp|usr|var/run)\b|init|backup|dump|archive|conf|cert|ssl|key|files|log|wal|import|export|script"
)


class ServiceStorage(Struct, frozen=True, kw_only=True):
    """The locations where a service stores its data.

    Attributes:
        volume: the named volume that contains the database server's data directory; "" if there is no such volume.
        inside: the path of the data directory within that volume.
        root: the path where a data volume should be mounted; "" if a volume or a host path already holds the data.
        stray: the mount that was evidently meant for the server's data, but has the wrong mount path.
        anonymous: the service's other directories, for which Docker would create anonymous volumes.
    """

    server: DatabaseServerLayout | None = None
    volume: str = ""
    inside: str = ""
    root: str = ""
    stray: VolumeMount | None = None
    anonymous: list[str] = []


def map_service_storage(wanted: DesiredObjects, facts: Facts) -> dict[str, ServiceStorage]:
    return {
        name: _locate_service_data(app, wanted, facts.get(app.image, ImageFacts())) for name, app in wanted.apps.items()
    }


def _locate_service_data(app: AppSpec, wanted: DesiredObjects, image: ImageFacts) -> ServiceStorage:
    # Only search `.conf` and `.cnf` files, because scripts also mention other directories, such as backup directories.
    names = (each.name for each in app.configs if each.path("config").endswith((".conf", ".cnf")))
    configs = (wanted.configs[name].content or "" for name in names if name in wanted.configs)
    settings = "\n".join([" ".join(["", *list_command_line_words(app)]), *configs])
    anonymous = list_container_anonymous_paths(app, app, image.volumes)
    if (server := detect_database_server(app, image, settings)) is None:
        return ServiceStorage(anonymous=anonymous)
    # The data is written to the deepest mount, so an image's `VOLUME` hides a named volume mounted on a parent
    # directory.
    is_implied = image == ImageFacts() and server.declares_root
    hiding = list_container_anonymous_paths(app, app, [server.root]) if is_implied else anonymous
    volumes = {posixpath.normpath(each.mount_path): each.name for each in app.volumes}
    others = [posixpath.normpath(each.mount_path) for mounts in (app.binds, app.scratch) for each in mounts]
    place = max(
        (each for each in (*volumes, *others, *hiding) if is_at_or_below(server.directory, each)), key=len, default=""
    )
    if place and place not in hiding:
        return ServiceStorage(server=server, volume=volumes.get(place, ""), inside=server.directory.removeprefix(place))
    shared = {each.name for other in wanted.apps.values() if other is not app for each in other.volumes}
    used = " ".join([settings, *app.env.values()]).replace(server.directory, "")
    strays = [
        each
        for each in app.volumes
        if not (each.read_only or each.name in shared or each.mount_path in used or _OTHER_USE.search(each.mount_path))
    ]
    root = place or (server.root if is_at_or_below(server.directory, server.root) else server.directory)
    return ServiceStorage(server=server, root=root, stray=strays[0] if len(strays) == 1 else None)


def find_mount_corrections(storage: Mapping[str, ServiceStorage]) -> Corrections:
    """Return the corrections that move misplaced volume mounts to the servers' data directories.

    Only apply them to a stack that has no data yet. In any other stack, moving a mount would hide the data that was
    already written.
    """
    return {name: {each.stray.mount_path: each.root} for name, each in storage.items() if each.stray}


def correct_mounts(layout: ProjectDraft, corrections: Corrections) -> list[str]:
    """Apply `corrections` to the mounts in `layout`, and return a warning for each changed mount.

    Raises BrokenTemplate.
    """
    warnings = []
    for name, service in layout.services.items():
        moves = {posixpath.normpath(old): new for old, new in corrections.get(name.lower(), {}).items()}
        for i, mount in enumerate(layout.get_list_field_of_service(name, "volumes") if moves else ()):
            source, target, mode = split_mount(mount)
            if source and (new := moves.get(posixpath.normpath(layout.interpolate_variables(target)))):
                text = ":".join(filter(None, (source, new, mode)))
                service["volumes"][i] = mount | {"target": new} if isinstance(mount, dict) else text
                warnings.append(
                    f"{name}: volume {source} is mounted at {new}, where the image keeps its data, instead of"
                    f" the template's {target}"
                )
    return warnings


def warn_of_data_outside_volumes(wanted: DesiredObjects, storage: Mapping[str, ServiceStorage]) -> Iterator[str]:
    """Yield a warning for each service whose data is, or may be, outside the replicated and backed-up volumes."""
    for name, each in storage.items():
        app, server = wanted.apps[name], each.server
        if server is not None and server.is_assumed:
            yield f"{name}: image {app.image} could not be read, so its data is assumed in {server.directory}"
        # Don't warn about a Redis server without any volume: it is used as a cache.
        if server is not None and each.root and (server.preset != "redis" or app.volumes):
            yield (
                f"{name}: its data directory {server.directory} is in no named volume, so it is neither replicated nor"
                f" in file backups; dump any data first, then mount a volume at {each.root} and load the dump"
            )
        if each.anonymous and app.volumes:
            yield (
                f"{name}: {', '.join(each.anonymous)} is in no named volume, so what the image writes there is neither"
                " replicated nor backed up"
            )


def warn_of_moved_data(running: Mapping[str, AppSpec], wanted: DesiredObjects, facts: Facts) -> Iterator[str]:
    """Yield a warning for each database server whose data directory an update would move away from its data.

    This happens, for example, when a new version of the template corrects a mount path.
    """
    for name in sorted(running.keys() & wanted.apps.keys()):
        old, new = running[name], wanted.apps[name]
        before, after = (_locate_service_data(app, wanted, facts.get(app.image, ImageFacts())) for app in (old, new))
        if before.server and after.server and (before.volume, before.inside) != (after.volume, after.inside):
            source, target = (
                f"volume {each.volume}{each.inside}" if each.volume else "no named volume" for each in (before, after)
            )
            yield (
                f"{name}: its data directory changes from {source} to {target}, and the data does not follow;"
                " dump the database before this update"
            )
