"""Loads a compose project from its files, resolving variables, `include`, `extends`, profiles and env files."""

import os
import re
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any

import msgspec
from msgspec import Struct

from api.compose_syntax.env_file import parse_env_variables
from api.compose_syntax.errors import ComposeError
from api.compose_syntax.interpolation import interpolate
from api.formats.compose.loader.merging import drop_merge_markers, merge
from api.formats.compose.loader.mount_syntax import resolve_path
from api.formats.compose.loader.normalisation import normalise_compose_document
from api.formats.compose.loader.ports import count_ports
from api.formats.compose.loader.secret_references import has_secret_reference, substitute_load_time_secrets
from api.formats.compose.loader.yaml_parsing import OverrideTag, parse_documents
from api.formats.compose.mounts.facts import MOUNTS_KEY, ProjectFacts
from api.formats.compose.partial_deploys import list_writable_mount_paths
from api.formats.text_files import decode_file
from consensus.encoding.expansion_limits import ExpansionBudget, TooLarge
from consensus.model.database_variables import omit_database_variables
from consensus.model.secret_references import fill_in_secret_values, format_secret_exposure_warning, list_variables

FILE_NAMES = ("compose.yaml", "compose.yml", "docker-compose.yaml", "docker-compose.yml")
_OVERRIDES = (
    "compose.override.yaml",
    "compose.override.yml",
    "docker-compose.override.yaml",
    "docker-compose.override.yml",
)
_EXTENSION = "x-hivemind"
_MAX_DEPTH = 50
"""The maximum depth of `include` or `extends`."""
EXPANSION_CAUSES = "aliases, variables, ranges of ports, `extends` and other files"
_VALUES_PER_FILE = 500
"""The fixed cost, counted against the size limit, of reading and merging one file or document."""
_VALUES_PER_PORT = 5
_MAX_PLACE_LENGTH = 200
"""Maximum length of a recorded location. This bounds memory, since each location repeats all its parent keys."""

_ACCEPTS_DATABASE_URL = re.compile(r"x-(?!hivemind)|services\.[^.]+\.(environment|command|entrypoint|healthcheck)\b")
"""Matches the locations where the URL of a stack's managed database may be substituted.

These are the fields that can keep its password hidden, and extensions, which only serve as YAML anchors.
"""

FileReader = Callable[[Path], bytes]
"""A function that reads a file. It may raise OSError."""


class FolderBackedVolume(Struct, frozen=True):
    """A local directory whose contents are stored in a volume. The directory need not exist.

    Attributes:
        parts: the relative paths that services mount; "" is the whole directory.
        read_only: whether all of those paths are mounted read-only.
        on_all_nodes: whether the volume should be of type `folder`, which every node can mount.
        protected: the relative paths that are homes of sources elsewhere in the project, as after a move.
        moved: the local path of each of `parts` that is elsewhere.
        node_id: the node on which the cluster wants a new volume, if it matters.
    """

    path: Path
    parts: frozenset[str] = frozenset({""})
    read_only: bool = False
    on_all_nodes: bool = False
    protected: frozenset[str] = frozenset()
    node_id: str | None = None
    moved: Mapping[str, Path] = {}

    def find_moved_part(self, name: str) -> str | None:
        """Return the innermost moved part that contains a relative path."""
        return max((part for part in self.moved if f"{name}/".startswith(f"{part}/")), key=len, default=None)

    def locate(self, name: str) -> Path:
        """Return the local path of a relative path in the volume."""
        part = self.find_moved_part(name)
        return self.path / name if part is None else self.moved[part] / name[len(part) + 1 :]


class Project(Struct, frozen=True, kw_only=True):
    """A loaded compose project. Its `document` has the shape of ``docker compose config --format json``.

    Attributes:
        warnings: non-fatal problems to show to the author.
        variables: the variables from the process environment and from ``.env``.
        beside: paths outside the project's folder that the files refer to by relative path.
        folders: the volumes that represent files of the project, keyed by name.
        embedded: the local files whose contents became configs, plus the empty files and directories among them.
        mounts: the facts about the bind mounts, with their homes. None until the local files are embedded.
        inactive: the services whose profiles are not enabled, each with the container paths that it mounts as writable.
        files: all compose files, including those that are included or extended.
        interpolated: the location and original text of each value that uses variables.
        decrypted: the values that the client decrypted, as sent in the deploy request.
        build_secrets: for each build secret, a function that returns its value, or None for an unset variable. It may
            raise ComposeError.
        build_advice: a hint to append to the error of a failed build, or "".
        stack_variables: the variables from the stack's settings that the project was loaded with.
        adoption: the `adopt_options` of the deploy request; None unless the deploy takes over a running compose
            project.
        shared_paths: when taking over a running compose project, the mounted paths that other containers also use.
    """

    name: str
    document: dict[str, Any]
    warnings: tuple[str, ...] = ()
    variables: Mapping[str, str] = {}
    beside: frozenset[Path] = frozenset()
    folders: Mapping[str, FolderBackedVolume] = {}
    embedded: frozenset[Path] = frozenset()
    mounts: ProjectFacts | None = None
    inactive: Mapping[str, list[str]] = {}
    files: frozenset[Path] = frozenset()
    interpolated: frozenset[tuple[str, str]] = frozenset()
    decrypted: tuple[Mapping[str, Any], ...] = ()
    build_secrets: Mapping[str, Callable[[], bytes | None]] = {}
    build_advice: str = ""
    stack_variables: Mapping[str, str] = {}
    adoption: Mapping[str, Any] | None = None
    shared_paths: frozenset[Path] = frozenset()

    @property
    def document_for_deploy(self) -> dict[str, Any]:
        """`document` as a deploy sends it, with the bind mounts' homes, and the inactive services that it must keep."""
        inactive = {"x-hivemind-inactive": list(self.inactive), "x-hivemind-inactive-mounts": dict(self.inactive)}
        mounts = {} if self.mounts is None else {MOUNTS_KEY: msgspec.to_builtins(self.mounts.mounts)}
        return {**self.document, **mounts, **(inactive if self.inactive else {})}


class _ComposeFileContext(Struct, frozen=True, kw_only=True):
    """The base folder and variables that apply to one compose file and the files that it refers to."""

    folder: Path
    variables: Mapping[str, str]


def load(
    files: Sequence[Path],
    *,
    read: FileReader = Path.read_bytes,
    environment: Mapping[str, str] = {},
    env_files: Sequence[Path] | None = None,
    name: str | None = None,
    profiles: Collection[str] = (),
    target: str = "",
    stack_variables: Mapping[str, str] = {},
    secret_values: Mapping[str, str] = {},
) -> Project:
    """Load a project from `files`. Later files override earlier ones.

    Args:
        environment: the process environment, which takes precedence over `env_files`.
        env_files: defaults to the ``.env`` next to the first file, if it exists.
        profiles: the profiles to enable; ``*`` means all.
        target: a service named on the command line. Its profiles are enabled too.
        stack_variables: variables that take precedence over all others. They also count as part of ``.env`` for a
            service that names that file as its `env_file`, even if the file is missing.
        secret_values: the known values of secret variables, which otherwise stay references. They are substituted only
            into fields that the loader or a build interprets.

    Raises:
        ComposeError: a file cannot be read or is invalid, or the project exceeds the limits of
            `consensus.encoding.expansion_limits`. The message names the file and the location in it.
    """
    try:
        loader = _Loader(read, files[0].absolute().parent / ".env", stack_variables, secret_values)
        project = _load_project(files, loader, environment, env_files, name, profiles, target)
        # Services may share long strings, such as the values of variables that they pass through by name.
        ExpansionBudget(EXPANSION_CAUSES).spend_tree(project.document)
    except TooLarge as error:
        raise ComposeError(f"{files[0]}: {error}") from None
    return project


def _load_project(
    files: Sequence[Path],
    loader: _Loader,
    environment: Mapping[str, str],
    env_files: Sequence[Path] | None,
    name: str | None,
    profiles: Collection[str],
    target: str,
) -> Project:
    folder = files[0].absolute().parent
    settings = loader.stack_variables
    given = read_project_variables(folder, env_files, loader.read, {**environment, **settings}, loader.allowance)
    given |= environment
    variables = {**given, **settings}
    loader.warnings += [
        f"the stack variable {each} overrides the value in {'the environment' if each in environment else '.env'}"
        for each in sorted(settings)
        if given.get(each, settings[each]) != settings[each]
    ]
    document = loader.files(files, _ComposeFileContext(folder=folder, variables=variables))
    project_name = (
        name or variables.get("COMPOSE_PROJECT_NAME") or document.get("name") or derive_project_name_from_folder(folder)
    )
    _validate_project_name(project_name)
    chosen = set(profiles) or set(filter(None, loader.read_enabled_profiles(variables).split(",")))
    chosen.update(document.get("services", {}).get(target, {}).get("profiles", ()))
    services = _select_services_by_profile(document.get("services", {}), chosen)
    for service_name, service in services.items():
        service = loader.apply_env_files(service, f"services.{service_name}", variables)
        service = loader.apply_label_files(service, f"services.{service_name}.label_file")
        services[service_name] = loader.substitute_secrets_in_build(service_name, service)
    unset = [f"the variable {each} is not set: it is empty" for each in sorted(loader.unset)]
    return Project(
        name=project_name,
        document={**document, "name": project_name, "services": services},
        warnings=(*unset, *dict.fromkeys(loader.warnings)),
        variables=variables,
        stack_variables=settings,
        beside=frozenset(loader.beside),
        files=frozenset(loader.loaded),
        interpolated=frozenset(loader.interpolated),
        inactive={
            name: list_writable_mount_paths(each)
            for name, each in document.get("services", {}).items()
            if name not in services
        },
    )


def find_compose_files(folder: Path) -> list[Path]:
    """Return the compose file in `folder` and its override file, or [] if there is no compose file."""
    main = next((folder / name for name in FILE_NAMES if (folder / name).exists()), None)
    return [] if main is None else [main, *[folder / name for name in _OVERRIDES if (folder / name).exists()][:1]]


def find_project_name(
    files: Sequence[Path], *, read: FileReader, environment: Mapping[str, str], env_files: Sequence[Path] | None = None
) -> str:
    """Return the project name that `load` would choose, without requiring the services' variables to be set.

    Raises ComposeError.
    """
    folder, name = files[0].absolute().parent, None
    variables = {**read_project_variables(folder, env_files, read, environment), **environment}
    for file in files:
        try:
            for document in parse_documents(read(file), ExpansionBudget(EXPANSION_CAUSES)):
                given = document.get("name")
                given = given.value if isinstance(given, OverrideTag) else given
                name = interpolate(given, variables) if isinstance(given, str) else name
        except (ComposeError, TooLarge) as error:
            raise ComposeError(f"{file}: {error}") from None
        except OSError as error:
            raise ComposeError(f"{file}: {error.strerror}") from None
    return _validate_project_name(
        variables.get("COMPOSE_PROJECT_NAME") or name or derive_project_name_from_folder(folder)
    )


def _validate_project_name(name: str) -> str:
    if not re.fullmatch(r"[a-z0-9][a-z0-9_-]*", name):
        raise ComposeError(
            f"name: expected lowercase letters, digits, dashes and underscores, beginning with a letter or a digit, "
            f"got {name!r}"
        )
    return name


def read_project_variables(
    folder: Path,
    env_files: Sequence[Path] | None = None,
    read: FileReader = Path.read_bytes,
    environment: Mapping[str, str] = {},
    allowance: ExpansionBudget | None = None,
) -> dict[str, str]:
    """Return the variables of `env_files`, by default of ``.env`` in `folder`. Raises ComposeError."""
    variables: dict[str, str] = {}
    for file in [folder / ".env"] if env_files is None else env_files:
        try:
            data = read(file)
        except FileNotFoundError:
            if env_files is None:
                continue
            raise ComposeError(f"{file}: no such file") from None
        except OSError as error:
            raise ComposeError(f"{file}: {error.strerror}") from None
        variables |= _parse_env_file(
            data, file, {**variables, **environment}, allowance or ExpansionBudget(EXPANSION_CAUSES)
        )
    return variables


def _parse_env_file(
    data: bytes, file: Path, variables: Mapping[str, str], allowance: ExpansionBudget, *, raw: bool = False
) -> dict[str, str]:
    try:
        allowance.spend(size=len(data), values=data.count(b"\n"))
        return parse_env_variables(decode_file(data), variables, raw=raw, allowance=allowance)
    except (ComposeError, ValueError) as error:
        raise ComposeError(f"{file}: {error}") from None


def derive_project_name_from_folder(folder: Path) -> str:
    """Derive a project name from a folder's name by removing invalid characters."""
    return re.sub(r"[^a-z0-9_-]", "", folder.name.lower()).lstrip("_-")


def _select_services_by_profile(services: Mapping[str, Any], profiles: Collection[str]) -> dict[str, Any]:
    """Return the services that the chosen profiles enable. A service without profiles is always enabled."""

    def runs(service: Mapping[str, Any]) -> bool:
        own = service.get("profiles", ())
        return not own or "*" in profiles or not profiles.isdisjoint(own)  # type: ignore[attr-defined]

    active = {name: _add_implied_dependencies(service) for name, service in services.items() if runs(service)}
    for name, service in active.items():
        needed = service.get("depends_on", {})
        for other, dependency in needed.items():
            if other not in services:
                raise ComposeError(f"services.{name}.depends_on: there is no service {other!r}")
            if other not in active and dependency["required"]:
                raise ComposeError(
                    f"services.{name}.depends_on: {other} needs one of its profiles, which is not chosen"
                )
        if needed:
            service["depends_on"] = {other: needed[other] for other in needed if other in active}
    return active


def _add_implied_dependencies(service: Mapping[str, Any]) -> dict[str, Any]:
    """Return `service` with the dependencies implied by `links`, `volumes_from` and shared namespaces."""
    shared = [service.get(key, "") for key in ("network_mode", "ipc", "pid")]
    used = [
        *(link.partition(":")[0] for link in service.get("links", ())),
        *(mode.removeprefix("service:") for mode in shared if mode.startswith("service:")),
    ]
    volumes_from = [source.partition(":")[0] for source in service.get("volumes_from", ())]
    implied = {name: {"condition": "service_started", "restart": True, "required": True} for name in used}
    implied |= {
        name: {"condition": "service_started", "required": True}
        for name in volumes_from
        if name != "container" and name not in implied
    }
    needed = {**implied, **service.get("depends_on", {})}
    return {**service, "depends_on": needed} if needed else dict(service)


def _push_down_included_settings(included: dict[str, Any]) -> dict[str, Any]:
    """Move an included project's top-level `x-hivemind` settings onto its own services and local volumes."""
    settings = {field: value for field, value in included.pop(_EXTENSION, {}).items() if field != "routes"}
    if defaults := {name: settings.pop(name) for name in ("image_updates", "durable_responses") if name in settings}:
        services = included.get("services", {})
        for name, service in services.items():
            if isinstance(own := service.get(_EXTENSION) or {}, dict):
                services[name] = {**service, _EXTENSION: defaults | own}
    volumes = included.get("volumes", {})
    for name, volume in volumes.items() if settings else ():
        if not (volume.get("external") or any(volume.get("driver_opts", {}).values())):
            volumes[name] = {**volume, _EXTENSION: {**settings, **volume.get(_EXTENSION, {})}}
    return included


def _list_mount_sources(document: Mapping[str, Any]) -> Iterator[str]:
    """Yield the unresolved source of each mount in a valid document."""
    for service in (document.get("services") or {}).values():
        mounts = service.get("volumes") if isinstance(service, dict) else None
        for mount in mounts if isinstance(mounts, list) else ():
            yield mount.partition(":")[0] if isinstance(mount, str) else mount.get("source") or ""


def _count_expanded_ports(document: Mapping[str, Any]) -> int:
    """Count the ports that the short syntax in `document` expands to. The document may be invalid."""

    def plain(value: Any) -> Any:
        return value.value if isinstance(value, OverrideTag) else value

    services = plain(document.get("services"))
    given = [plain(service) for service in services.values()] if isinstance(services, dict) else []
    lists = [plain(service.get("ports")) for service in given if isinstance(service, dict)]
    return sum(
        count_ports(port) for ports in lists if isinstance(ports, list) for port in ports if isinstance(port, str)
    )


class _Loader:
    """Reads, interpolates and merges compose files into one document. Methods may raise ComposeError and TooLarge."""

    def __init__(
        self, read: FileReader, dot_env: Path, stack_variables: Mapping[str, str], secret_values: Mapping[str, str]
    ) -> None:
        self._secret_values = secret_values
        self._read, self._dot_env, self.stack_variables = read, os.path.normpath(dot_env), stack_variables
        self._extended_files: dict[Path, tuple[Mapping[str, str], dict[str, Any]]] = {}
        self.allowance = ExpansionBudget(EXPANSION_CAUSES)
        self.unset: set[str] = set()
        self.warnings: list[str] = []
        self.beside: set[Path] = set()
        self.loaded: set[Path] = set()
        self.interpolated: set[tuple[str, str]] = set()

    def read(self, file: Path) -> bytes:
        self.allowance.spend(values=_VALUES_PER_FILE // 25)
        return self._read(file)

    def read_enabled_profiles(self, variables: Mapping[str, str]) -> str:
        profiles = fill_in_secret_values(variables.get("COMPOSE_PROFILES", ""), self._secret_values)
        if has_secret_reference(profiles):
            self.warnings.append("COMPOSE_PROFILES is secret, so it chooses no profile: set it with --no-secret")
        return profiles

    def substitute_secrets_in_build(self, name: str, service: dict[str, Any]) -> dict[str, Any]:
        """Substitute the known secret values into a built service's image name and pass-through build arguments."""
        if not (self._secret_values and service.get("build")):
            return service
        if arguments := service["build"].get("args"):
            part = {"services": {name: {"build": {"args": arguments}}}}
            filled = substitute_load_time_secrets(part, self._secret_values, self.warnings)["services"][name]["build"]
            service = {**service, "build": service["build"] | filled}
        if known := [each for each in list_variables(service.get("image", "")) if each in self._secret_values]:
            self.warnings += [f"services.{name}.image: {format_secret_exposure_warning(each)}" for each in known]
            service = {**service, "image": fill_in_secret_values(service["image"], self._secret_values)}
        return service

    def files(self, files: Sequence[Path], scope: _ComposeFileContext, *, depth: int = 0) -> dict[str, Any]:
        """Merge `files`, and everything that they include and extend, into one document."""
        if depth > _MAX_DEPTH:
            raise ComposeError(f"{files[0]}: includes itself")
        result: dict[str, Any] = {}
        for file in files:
            for document in self._load_documents(file, scope):
                for included in document.pop("include", []):
                    result = merge(result, self._load_included_project(included, scope, depth))
                services = document.get("services", {})
                extended = {name: self._resolve_extends(name, services, file, scope, ()) for name in services}
                if extended:
                    document["services"] = extended
                result = merge(result, document)
        # Apply the default last, or an override file without a context would replace the earlier file's context.
        for service in result.get("services", {}).values():
            if service.get("build") and "context" not in service["build"]:
                service["build"] = {**service["build"], "context": resolve_path(".", scope.folder)}
        return result

    def _load_documents(self, file: Path, scope: _ComposeFileContext) -> Iterator[dict[str, Any]]:
        try:
            data = self.read(file)
            self.loaded.add(file)
            # Comments produce no values, but must be parsed each time the file is included.
            self.allowance.spend(values=len(data) // 100)
            for document in parse_documents(data, self.allowance):
                if "version" in document:
                    del document["version"]  # obsolete, and without effect for years
                given = self._interpolate_values(document, "", scope.variables)
                given = substitute_load_time_secrets(given, self._secret_values, self.warnings)
                self.allowance.spend(values=_VALUES_PER_FILE + _VALUES_PER_PORT * _count_expanded_ports(given))
                yield normalise_compose_document(given, scope.folder)
                self.beside |= {
                    Path(resolve_path(path, scope.folder))
                    for path in _list_mount_sources(given)
                    if path.startswith("..")
                }
        except (ComposeError, TooLarge) as error:
            raise ComposeError(f"{file}: {error}") from None
        except OSError as error:
            raise ComposeError(f"{file}: {error.strerror}") from None

    def _interpolate_values(self, value: Any, place: str, variables: Mapping[str, str]) -> Any:
        """Interpolate variables in `value`, recursively. Mapping keys are left unchanged."""
        match value:
            case str():
                if "$" in value:
                    self.interpolated.add((place[:_MAX_PLACE_LENGTH], value))
                try:
                    takes_url = _ACCEPTS_DATABASE_URL.match(place) is not None
                    return interpolate(
                        value, variables, unset=self.unset, allowance=self.allowance, has_fallbacks=takes_url
                    )
                except ComposeError as error:
                    raise ComposeError(f"{place}: {error}") from None
            case dict():
                return {
                    key: self._interpolate_values(item, f"{place}.{key}".lstrip("."), variables)
                    for key, item in value.items()
                }
            case list():
                return [self._interpolate_values(item, f"{place}[{i}]", variables) for i, item in enumerate(value)]
            case OverrideTag():
                return OverrideTag(self._interpolate_values(value.value, place, variables))
        return value

    def _load_included_project(
        self, included: Mapping[str, Any], scope: _ComposeFileContext, depth: int
    ) -> dict[str, Any]:
        files = [Path(resolve_path(path, scope.folder)) for path in included["path"]]
        own = included.get("project_directory")
        folder = files[0].parent if own is None else Path(resolve_path(own, scope.folder))
        env_files = (
            [Path(resolve_path(path, scope.folder)) for path in included["env_file"]]
            if "env_file" in included
            else None
        )
        self.allowance.spend(values=len(scope.variables) * (1 + len(env_files or ())) // 10)
        variables = {
            **read_project_variables(folder, env_files, self.read, scope.variables, self.allowance),
            **scope.variables,
        }
        return _push_down_included_settings(
            self.files(files, _ComposeFileContext(folder=folder, variables=variables), depth=depth + 1)
        )

    def _resolve_extends(
        self,
        name: str,
        services: Mapping[str, Any],
        file: Path,
        scope: _ComposeFileContext,
        chain: tuple[tuple[Path, str], ...],
    ) -> Any:
        """Return the service `name` of `file`, merged with the service that it extends."""
        service = services[name]
        extends = service.get("extends") if isinstance(service, dict) else None
        if extends is None:
            return service
        if (file, name) in chain:
            raise ComposeError(f"{file}: services.{name}.extends: extends itself")
        if len(chain) >= _MAX_DEPTH:
            raise ComposeError(f"{file}: services.{name}.extends: more than the limit of {_MAX_DEPTH} levels")
        chain = (*chain, (file, name))
        base_name = extends.get("service", name)
        if "file" in extends:
            other = Path(resolve_path(extends["file"], scope.folder))
            inner = _ComposeFileContext(folder=other.parent, variables=scope.variables)
            others = self._load_services_to_extend(other, inner)
        else:
            other, inner, others = file, scope, services
        if base_name not in others:
            raise ComposeError(f"{file}: services.{name}.extends: {other} has no service {base_name!r}")
        base = drop_merge_markers(self._resolve_extends(base_name, others, other, inner, chain))
        self.allowance.spend_tree(base)
        return merge(base, {key: value for key, value in service.items() if key != "extends"})

    def _load_services_to_extend(self, file: Path, scope: _ComposeFileContext) -> Mapping[str, Any]:
        """Return the services of `file`, which is cached for all services that extend one of them."""
        variables, services = self._extended_files.get(file, (None, {}))
        if variables is not scope.variables:
            services = {}
            for document in self._load_documents(file, scope):
                services = merge(services, document.get("services", {}))
            self._extended_files[file] = scope.variables, services
        return services

    def apply_env_files(self, service: dict[str, Any], place: str, variables: Mapping[str, str]) -> dict[str, Any]:
        """Merge a service's `env_file` into its environment, and drop variables that have no value.

        Build arguments without a value are also filled from `variables`.
        """
        environment: dict[str, str | None] = {}
        for file in service.get("env_file", ()):
            path = Path(file["path"])
            settings = omit_database_variables(self.stack_variables) if os.path.normpath(path) == self._dot_env else {}
            self.allowance.spend(values=len(settings))
            try:
                data = self.read(path)
            except FileNotFoundError:
                if file["required"] and not settings:
                    advice = "; set stack variables in its place" * (os.path.normpath(path) == self._dot_env)
                    raise ComposeError(f"{place}.env_file: {path}: no such file{advice}") from None
                data = b""
            except OSError as error:
                raise ComposeError(f"{place}.env_file: {path}: {error.strerror}") from None
            environment |= _parse_env_file(data, path, variables, self.allowance, raw=file.get("format") == "raw")
            environment |= settings
        for name, value in service.get("environment", {}).items():
            environment[name] = variables.get(name) if value is None else value
        result = {key: value for key, value in service.items() if key not in ("env_file", "environment", "profiles")}
        given = {name: value for name, value in environment.items() if value is not None}
        if arguments := service.get("build", {}).get("args"):
            known = {name: variables.get(name) if value is None else value for name, value in arguments.items()}
            result["build"] = {**result["build"], "args": known}
        return {**result, "environment": given} if given else result

    def apply_label_files(self, service: dict[str, Any], place: str) -> dict[str, Any]:
        """Merge a service's `label_file` into its labels. The service's own labels take precedence."""
        files = service.get("label_file")
        if not files:
            return service
        labels: dict[str, str] = {}
        for path in map(Path, files):
            try:
                labels |= _parse_env_file(self.read(path), path, labels, self.allowance)
            except OSError as error:
                raise ComposeError(f"{place}: {path}: {error.strerror}") from None
        result = {key: value for key, value in service.items() if key != "label_file"}
        return {**result, "labels": {**labels, **service.get("labels", {})}}
