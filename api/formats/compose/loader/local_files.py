"""Embeds a compose project's local files into the project, since cluster nodes do not have its folder.

- Secrets and configs get the contents of their files or variables.
- A bind mount that has or gets a home (see `api.formats.compose.mounts`) becomes a volume, or a subpath of one.
- Any other bind mount of a file or a directory of the project becomes configs.

Other paths, such as ``/var/run/docker.sock``, refer to the nodes' file systems.
"""

import hashlib
import os
from collections.abc import Callable, Collection, Mapping
from pathlib import Path, PurePosixPath
from typing import Any

from msgspec.structs import replace

from api.compose_syntax.errors import ComposeError
from api.formats.compose.files import FileAccess
from api.formats.compose.loader.loading import EXPANSION_CAUSES, FolderBackedVolume, Project
from api.formats.compose.loader.mounted_paths import VALUES_PER_FILE, MountedPaths, is_local, spell_source
from api.formats.compose.loader.volumes_from import expand_volumes_from
from api.formats.compose.mounts.facts import ProjectFacts, SourceHome
from api.formats.compose.mounts.layout import derive_names, resolve_homes
from consensus.encoding.expansion_limits import ExpansionBudget, TooLarge
from consensus.model.mount_source import spell_path_source
from consensus.model.mounts import normalize_path
from consensus.model.secret_and_config_versions import MAX_BYTES, encode_as_text
from runtime.portable_files import make_relative, to_portable_file_mode


def read_mode_and_owner(file: Path) -> FileAccess:
    """Return the permissions and the owner of a local file. Raises OSError."""
    status = file.stat()
    return FileAccess(
        mode=f"0{to_portable_file_mode(status.st_mode) & 0o777:03o}", uid=status.st_uid, gid=status.st_gid
    )


def embed_local_files(
    project: Project,
    folder: Path,
    resolve: Callable[[ProjectFacts], Mapping[str, SourceHome]] = lambda facts: resolve_homes(facts, {}),
    *,
    copies: bool = True,
    folder_name: str | None = None,
    repository: tuple[str, ...] = (),
    get_access: Callable[[Path], FileAccess] = read_mode_and_owner,
    open_secret: Callable[[Path, bytes], bytes] = lambda file, data: data,
) -> Project:
    """Return `project` with its local files converted to secrets, configs and volumes.

    Local files are those inside `folder`, and those that the project names by a relative path. `resolve` returns the
    homes of the bind mounts. `copies` says whether the caller can copy files into volumes. `folder_name` is the stack
    name that the folder's name gives; without it, the facts have no origins. `repository` goes into those.
    `open_secret` receives a secret's path and contents, and returns the secret's value.

    Raises:
        ComposeError: a file cannot be read or is too large, or a variable is missing.
    """
    try:
        project = _expand_project_volumes_from(project)
        allowance = ExpansionBudget(EXPANSION_CAUSES)
        paths = MountedPaths(project, folder, allowance)
        facts = paths.describe(can_copy=copies, folder_name=folder_name, repository=repository)
        homes = resolve(facts) if facts.mounts else {}
        project = _rename_volumes_with_keys_of_homes(project, {home.volume for home in homes.values()})
        embedded = _FileEmbedder(project, folder, paths, homes, allowance, get_access, open_secret).embed_project()
        resolved = [replace(mount, home=homes.get(mount.source)) for mount in facts.mounts]
        embedded = replace(embedded, mounts=replace(facts, mounts=resolved))
        ExpansionBudget(EXPANSION_CAUSES).spend_tree(embedded.document)
    except TooLarge as error:
        raise ComposeError(f"the project has {error}") from None
    except OSError as error:
        raise ComposeError(f"{error.filename}: {error.strerror}") from None
    return embedded


def _expand_project_volumes_from(project: Project) -> Project:
    """Expand `volumes_from`. This must happen while files are still mounts, and before a deploy selects services."""
    services, notes = expand_volumes_from(project.document["services"], ExpansionBudget(EXPANSION_CAUSES))
    warnings = (*project.warnings, *map(": ".join, notes))
    return replace(project, document={**project.document, "services": services}, warnings=warnings)


def _rename_volumes_with_keys_of_homes(project: Project, homes: Collection[str]) -> Project:
    """Give another key to each named volume whose key is the name of a source's home. Its `name:` identifies it."""
    declared = project.document.get("volumes", {})
    names = {
        key: (each or {}).get("name") or f"{project.name}_{key}"
        for key, each in declared.items()
        if key.lower() in homes and not (each or {}).get("external")
    }
    if not names:
        return project
    keys = {key: f"{key.lower()}-{hashlib.sha256(name.encode()).hexdigest()[:8]}" for key, name in names.items()}

    def rename(mount: Mapping[str, Any]) -> Mapping[str, Any]:
        is_renamed = mount["type"] == "volume" and mount.get("source") in keys
        return {**mount, "source": keys[mount["source"]]} if is_renamed else mount

    services = {
        name: {**service, "volumes": list(map(rename, service["volumes"]))} if "volumes" in service else service
        for name, service in project.document["services"].items()
    }
    volumes = {
        keys.get(key, key): {**(each or {}), "name": names[key]} if key in keys else each
        for key, each in declared.items()
    }
    return replace(project, document={**project.document, "services": services, "volumes": volumes})


class _FileEmbedder:
    def __init__(
        self,
        project: Project,
        folder: Path,
        paths: MountedPaths,
        homes: Mapping[str, SourceHome],
        allowance: ExpansionBudget,
        get_access: Callable[[Path], FileAccess],
        open_secret: Callable[[Path, bytes], bytes],
    ) -> None:
        self._project = project
        self._folder = folder
        self._mounted = paths
        self._homes = homes
        self._allowance = allowance
        self._get_access = get_access
        self._open_secret = open_secret
        self._declared_configs = set(map(str.lower, project.document.get("configs", {})))
        self._configs: dict[str, Any] = {}
        self._paths: dict[str, Path] = {}
        self._folders: dict[str, FolderBackedVolume] = {}
        self._embedded: set[Path] = set()
        self._warnings: list[str] = []

    def embed_project(self) -> Project:
        document = self._project.document
        for kind in ("secrets", "configs"):
            contents = {
                name: self._embed_secret_or_config(f"{kind}.{name}", item)
                for name, item in document.get(kind, {}).items()
            }
            document = {**document, kind: contents}
        services = {name: self._embed_service_mounts(name, service) for name, service in document["services"].items()}
        return replace(
            self._project,
            document={
                **document,
                "services": services,
                "configs": {**document["configs"], **self._configs},
                "volumes": {**{home.volume: {} for home in self._homes.values()}, **document.get("volumes", {})},
            },
            warnings=(*self._project.warnings, *dict.fromkeys(self._warnings)),
            folders=self._folders,
            embedded=frozenset(self._embedded),
        )

    def _embed_secret_or_config(self, place: str, item: Mapping[str, Any]) -> dict[str, Any]:
        rest = {key: value for key, value in item.items() if key not in ("file", "environment")}
        if "file" in item:
            if place.startswith("configs."):
                self._embedded.add(Path(item["file"]))
            return {**rest, **self._read_file_content(place, Path(item["file"]))}
        if "environment" in item:
            value = self._project.variables.get(item["environment"])
            if value is None:
                raise ComposeError(f"{place}.environment: the variable {item['environment']} is not set")
            return {**rest, "content": value}
        return rest

    def _embed_service_mounts(self, name: str, service: Mapping[str, Any]) -> dict[str, Any]:
        given = service.get("volumes", ())
        mounts, directories, configs = [], [], list(map(self._add_executable_mode, service.get("configs", ())))
        targets = {normalize_path(mount["target"]) for mount in given}
        targets |= {normalize_path(text.partition(":")[0]) for text in service.get("tmpfs", ())}
        targets |= {
            normalize_path(each["target"]) for each in (*configs, *service.get("secrets", ())) if each.get("target")
        }
        writable = []
        for i, mount in enumerate(given):
            home = self._homes.get(spell_source(self._project, self._folder, mount) or "")
            if not is_local(self._project, self._folder, mount):
                mounts.append(mount if home is None else _make_volume_mount(home, mount))
                continue
            place, source = f"services.{name}.volumes[{i}]", Path(mount["source"])
            if (mount.get("bind") or {}).get("create_host_path") is False and not source.exists():
                self._warnings.append(
                    f"{place}.bind.create_host_path: ignored: the missing path becomes an empty folder"
                )
            if home is not None:
                self._add_folder_to_upload(home, source, read_only=bool(mount.get("read_only")))
                mounts.append(_make_volume_mount(home, mount))
            elif source.is_file():
                is_writable = not mount.get("read_only")
                configs.append(
                    self._embed_file_as_config(place, source, mount["target"], service, writable=is_writable)
                )
                writable += [self._format_relative_path(source)] if is_writable else []
            else:
                target = normalize_path(mount["target"])
                files, empty = self._list_files_and_empty_entries(source, target, targets)
                configs += [
                    self._embed_file_as_config(place, source / file, f"{target}/{file}", service) for file in files
                ]
                directories.append({"mount_path": target, **({"empty": empty} if empty else {})})
        if writable:
            self._warnings.append(
                f"services.{name}: writes to {', '.join(writable)} stay in each container's own copy, which its node"
                " keeps until you edit the file. To share them and back them up, mount the file's folder, after"
                " fetching any writes with `hivemind cp`; if nothing writes, add :ro"
            )
        changed = {"volumes": mounts, "configs": configs, "x-directories": directories}
        return {**service, **{key: value for key, value in changed.items() if value or key in service}}

    def _list_files_and_empty_entries(
        self, folder: Path, target: str, targets: set[str]
    ) -> tuple[list[str], list[str]]:
        """Split a folder into the files that become configs, and the files and directories to create empty.

        Both lists hold relative paths. Entries hidden by the service's other mounts, whose paths are `targets`, are
        omitted.
        """
        contents = self._mounted.list_embeddable_contents(folder) or []
        parents = {path.parent for path in contents}
        files: list[str] = []
        empty: list[str] = []
        for path in contents:
            name = PurePosixPath(path.relative_to(folder).as_posix())
            self._allowance.spend(size=len(target) * len(name.parts), values=1)
            if any(f"{target}/{parent}" in targets for parent in name.parents[:-1]):
                continue
            if path.is_file():
                self._embedded.add(path)
                is_config = path.stat().st_size and f"{target}/{name}" not in targets
                (files if is_config else empty).append(str(name))
            elif path.is_symlink() or not path.is_dir():
                self._warnings.append(
                    f"{self._format_relative_path(path)} is left out: expected a file, a directory or a link to a file"
                )
            elif path not in parents:
                self._embedded.add(path)
                empty.append(f"{name}/")
        return files, empty

    def _add_executable_mode(self, mount: Mapping[str, Any]) -> Mapping[str, Any]:
        """Make a config mount executable if its source file is executable and the mount sets no mode."""
        file = self._project.document.get("configs", {}).get(mount["source"], {}).get("file")
        if file is None or "mode" in mount or not int(self._get_access(Path(file)).mode, 8) & 0o100:
            return mount
        return {**mount, "mode": "0555"}

    def _embed_file_as_config(
        self, place: str, file: Path, target: str, service: Mapping[str, Any], *, writable: bool = False
    ) -> dict[str, Any]:
        plain, hashed = derive_names(self._format_relative_path(file))
        name = self._reserve_object_name(hashed if plain in self._declared_configs else plain, file)
        self._embedded.add(file)
        self._allowance.spend(size=len(target), values=VALUES_PER_FILE)
        if name not in self._configs:
            self._configs[name] = self._read_file_content(place, file)
        access = self._get_access(file)
        mount: dict[str, Any] = {"source": name, "target": target, "mode": access.mode}
        mode = int(access.mode, 8)
        # File owners differ between the machines that deploy, so send the owner only where it affects access.
        needed = 0o006 if writable else 0o004 | (mode >> 6 & 1)
        if mode & needed != needed:
            mount |= {field: str(number) for field, number in (("uid", access.uid), ("gid", access.gid)) if number}
        user = (service.get("user") or "0").partition(":")[0]
        if not mode & 0o044 and user not in ("0", "root", str(access.uid)):
            self._warnings.append(
                f"{place}: {self._format_relative_path(file)} has mode {access.mode}, so only root and uid"
                f" {access.uid} can read it;"
                f" the service runs as {user}"
            )
        return {**mount, "x-writable": True} if writable else mount

    def _read_file_content(self, place: str, file: Path) -> dict[str, str]:
        data = read_size_limited_file(place, file)
        if place.startswith("secrets."):
            data = self._open_secret(file, data)
        self._allowance.spend(size=len(data), values=VALUES_PER_FILE)
        return _encode_content_fields(data)

    def _add_folder_to_upload(self, home: SourceHome, source: Path, *, read_only: bool) -> None:
        """Note that the files of `source` are synced to its home."""
        if home.host_path:
            return
        root = self._find_local_root(home.volume)
        known = self._folders.get(home.volume) or FolderBackedVolume(
            root, frozenset(), True, home.on_all_nodes, self._list_homes_of_other_paths(home.volume, root)
        )
        if os.path.realpath(known.locate(home.sub_path)) != os.path.realpath(source):
            if home.sub_path in known.moved or any(
                os.path.realpath(self._folder / other) == os.path.realpath(root / home.sub_path)
                for other, its in self._homes.items()
                if its.address == home.address
            ):
                self._warnings.append(
                    f"{self._format_relative_path(source)} has the same home as"
                    f" {self._format_relative_path(known.locate(home.sub_path))}, and only that path's edits are copied"
                )
                return
            known = replace(known, moved={**known.moved, home.sub_path: source})
        self._folders[home.volume] = replace(
            known, parts=known.parts | {home.sub_path}, read_only=known.read_only and read_only
        )

    def _list_homes_of_other_paths(self, volume: str, root: Path) -> frozenset[str]:
        """Return the paths in a volume that belong to sources which are not at the same place below `root`."""
        return frozenset(
            home.sub_path
            for source, home in self._homes.items()
            # An absolute path to the root is the folder's name on a node.
            if home.volume == volume and (home.sub_path or not source.startswith("/"))
            if os.path.realpath(root / home.sub_path) != os.path.realpath(self._folder / source)
        )

    def _find_local_root(self, volume: str) -> Path:
        """Return the local folder that corresponds to a volume's root, or the project's if all sources have moved."""
        if volume in self._folders:
            return self._folders[volume].path
        own = (pair for pair in self._homes.items() if pair[1].volume == volume and not pair[0].startswith("/"))
        for source, home in sorted(own, key=lambda pair: len(pair[1].sub_path)):
            path, inner = Path(os.path.abspath(self._folder / source)), PurePosixPath(home.sub_path).parts
            if path.parts[len(path.parts) - len(inner) :] == inner:
                return path.parents[len(inner) - 1] if inner else path
        return self._folder

    def _reserve_object_name(self, name: str, path: Path) -> str:
        other = self._paths.setdefault(name, path)
        if other != path:
            raise ComposeError(f"{other} and {path} would both be called {name!r} in the cluster: rename one")
        return name

    def _format_relative_path(self, path: Path) -> str:
        return spell_path_source(make_relative(path, self._folder))


def _make_volume_mount(home: SourceHome, bind: Mapping[str, Any]) -> dict[str, Any]:
    options = {"subpath": home.sub_path, "nocopy": bool(bind.get("read_only"))}
    return {
        **{key: value for key, value in bind.items() if key != "bind"},
        "type": "volume",
        "source": home.volume,
        "volume": {key: value for key, value in options.items() if value},
    }


def read_size_limited_file(place: str, file: Path) -> bytes:
    """Read a secret's or config's file. Raises ComposeError if it is unreadable or too large."""
    try:
        with file.open("rb") as opened:
            data = opened.read(MAX_BYTES + 1)
    except OSError as error:
        raise ComposeError(f"{place}: {file}: {error.strerror}") from None
    if len(data) > MAX_BYTES:
        raise ComposeError(f"{place}: {file}: expected {MAX_BYTES // 1024} KiB at most; use a volume")
    return data


def _encode_content_fields(data: bytes) -> dict[str, str]:
    text, encoding = encode_as_text(data)
    return {"content": text} if encoding == "text" else {"content": text, "encoding": encoding}
