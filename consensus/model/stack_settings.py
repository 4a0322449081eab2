"""Stack settings: overrides that users set outside a stack's files, and that every deploy merges in.

The settings are stored as a single secret in the stack's namespace, so they are encrypted, versioned, backed up, and
applied with no more than their author's permissions. A deploy records the version that it used in
`ReplacedObjects.settings_version`.
"""

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from consensus.model.app_spec import AppSpec
from consensus.model.database_connections import Engine as Engine
from consensus.model.database_variables import FALLBACK_PREFIX, expand_variable_references, map_database_variables
from consensus.model.http_route import HttpRoute
from consensus.model.mounts import DataMount
from consensus.model.secret_references import PREFIX, assign_reference_names
from consensus.model.spec_merge import make_route_key
from consensus.model.spec_patch import PatchEntry
from consensus.model.stack_build_settings import StackBuild

SETTINGS_SECRET = "hivemind.settings"
Amount = int | float | str
_NO_BUILD = StackBuild()


class Variable(Struct, frozen=True, omit_defaults=True):
    """The value of a variable: plain text, a secret value, or a reference to the stack's secret `secret`.

    For a reference, `value` is not stored here.

    Attributes:
        expands: whether ``${NAME}`` in `value` is substituted on each render.
        overrides_database: whether the clients of an added database get this stack variable instead of the database's
            URL.
    """

    value: str
    is_secret: bool = False
    secret: str = ""
    expands: bool = False
    overrides_database: bool = False


class PipelineVariableFields(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The stack variables, in the form of the three corresponding fields of `PipelineStack`."""

    variables: dict[str, str] = {}
    secret_variables: dict[str, str] = {}
    variables_secret: str | None = None


class ImportedPipelineVariables(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The variables that a git stack's pipeline held when its settings were still in the 0.7.0 format.

    `version` is the newest settings version in that format.
    """

    fields: PipelineVariableFields
    version: int


class AddedDatabase(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A database that was added through settings. `services` receive its connection URL in `variable`.

    If `services` is None, all current and future services receive it, except database servers.
    """

    engine: Engine
    variable: str
    services: tuple[str, ...] | None = None


class ServiceSettings(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The settings of one service.

    Attributes:
        resources: overrides for the fields of `Resources`.
        spec: set if the service was added through settings with its own spec.
        extends: the service from which an added worker or cron job derives.
        patch: overrides for the other spec fields, and removals from the source's spec.
    """

    variables: dict[str, Variable] = {}
    routes: tuple[HttpRoute, ...] = ()
    resources: dict[str, Amount] = {}
    replicas: int | None = None
    spec: AppSpec | None = None
    database: AddedDatabase | None = None
    extends: str = ""
    patch: tuple[PatchEntry, ...] = ()

    @property
    def is_added_through_settings(self) -> bool:
        return self.spec is not None or bool(self.extends)

    @property
    def has_schedule(self) -> bool:
        return any(each.path == ("schedule",) and each.value for each in self.patch)

    def list_field_overrides(self) -> list[PatchEntry]:
        """Return all field overrides as patch entries. Variables remain `Variable` objects, as some are secret."""
        return [
            *(PatchEntry(("env", name), each) for name, each in self.variables.items()),
            *(PatchEntry(("routes", make_route_key(route)), route) for route in self.routes),
            *(PatchEntry(("resources", name), amount) for name, amount in self.resources.items()),
            *[PatchEntry(("replicas",), self.replicas)] * (self.replicas is not None),
            *self.patch,
        ]


class DatabaseConnectionRecord(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """Records how a service was connected to an added database, and the previous value of `variable`.

    Attributes:
        adds_dependency: false if the service already had the database in `depends_on`, or cannot wait for it.
    """

    variable: str
    adds_dependency: bool = False
    text: str | None = None
    secrets: tuple[DataMount, ...] = ()
    configs: tuple[DataMount, ...] = ()


class OverriddenFileValues(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The original values from a service's files that its settings override.

    Attributes:
        secrets, configs: the mounts that set an overridden variable.
        routes: the routes that settings replace or add access control to.
        added_ports: the container ports that are needed only for routes from the settings.
        connections: by database name.
    """

    env: dict[str, str] = {}
    secrets: tuple[DataMount, ...] = ()
    configs: tuple[DataMount, ...] = ()
    routes: tuple[HttpRoute, ...] = ()
    added_ports: tuple[int, ...] = ()
    resources: dict[str, Amount | None] = {}
    replicas: int | None = None
    connections: dict[str, DatabaseConnectionRecord] = {}


class StackSettings(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The settings of a stack.

    Attributes:
        variables: substituted for ``${NAME}`` in the files, and used in place of ``.env``.
        variables_secret: the name of a secret with additional variables, which `variables` override.
        shared_variables: the variables read from `variables_secret`. Not stored.
        unreadable: the errors from reading the referenced secrets, by field path. Not stored.
        has_all_variables: false in the 0.7.0 format, which kept some of a git stack's variables in its pipeline.
        git_import: the variables taken from the pipeline, for settings versions stored in the 0.7.0 format.
        hidden: the overridden file values by service, computed on each render. Stored only for version 0.7.0 and to
            import its deploys.
        first_git_variables: a git stack's variables at the time it first got settings. Earlier deploys refer to no
            settings version.
        former_secret_variables: the references to secrets that were removed from a git stack's pipeline during a
            rolling upgrade. The versions in the 0.7.0 format need them.
        retained_images: the images of removed databases, which their data may need again.
        build: the build settings for a project without a compose file. Builds read them, but renders do not.
    """

    variables: dict[str, Variable] = {}
    variables_secret: str | None = None
    shared_variables: dict[str, str] = {}
    unreadable: dict[str, str] = {}
    has_all_variables: bool = False
    git_import: ImportedPipelineVariables | None = None
    services: dict[str, ServiceSettings] = {}
    hidden: dict[str, OverriddenFileValues] = {}
    first_git_variables: dict[str, str] = {}
    former_secret_variables: dict[str, str] = {}
    retained_images: dict[str, str] = {}
    build: StackBuild = _NO_BUILD

    @property
    def databases(self) -> dict[str, AddedDatabase]:
        return {name: each.database for name, each in sorted(self.services.items()) if each.database is not None}

    @property
    def added_services(self) -> frozenset[str]:
        """The names of the services that settings add, including databases."""
        return frozenset(name for name, each in self.services.items() if each.is_added_through_settings)

    @property
    def plain_variables(self) -> dict[str, str]:
        return {name: each.value for name, each in self.variables.items() if not each.is_secret}

    @property
    def all_variables(self) -> dict[str, Variable]:
        """The stack variables of all kinds."""
        return {name: Variable(text, is_secret=True) for name, text in self.shared_variables.items()} | self.variables

    @property
    def secret_variables(self) -> list[tuple[str, str]]:
        """The (name, value) pairs that no API response may reveal, including overridden variables."""
        own = [(name, each.value) for name, each in self.variables.items() if each.is_secret]
        # The first value listed for a name gets the reference name without a numeric suffix.
        shared = sorted(self.shared_variables.items(), key=lambda each: each[0] in self.variables)
        return [*own, *shared]

    @property
    def database_variables(self) -> dict[str, str]:
        return map_database_variables({name: (each.engine, each.variable) for name, each in self.databases.items()})

    @property
    def interpolation_variables(self) -> dict[str, str]:
        """The variables to substitute in the files.

        Secret variables are given as references, unless they are too short to hide.
        """
        known = self.referenceable_variables
        return known | {
            name: expand_variable_references(each.value, known) for name, each in self.variables.items() if each.expands
        }

    @property
    def referenceable_variables(self) -> dict[str, str]:
        """The subset of `interpolation_variables` that other stack variables can refer to with ``${NAME}``."""
        references = {(name, value): key for key, name, value in assign_reference_names(self.secret_variables)}

        def write(name: str, each: Variable) -> str:
            if f"secret_variables.{name}" in self.unreadable:
                # This makes a deploy that uses the variable fail, rather than get an empty value.
                return f"$({PREFIX}{name})"
            # A port must be a number, and the spec shows it anyway.
            key = references.get((name, each.value)) if each.is_secret and name != "PORT" else None
            return each.value if key is None else f"$({key})"

        # The decryption key for encrypted files must never be substituted into the files.
        own = ((name, each) for name, each in self.all_variables.items() if name != "SOPS_AGE_KEY")
        return self.database_variables | {name: write(name, each) for name, each in own if not each.expands}

    @property
    def build_secrets(self) -> dict[str, str]:
        """The values of the build secrets that are set, as services receive them. Secret parts are references."""
        known = self.interpolation_variables

        def find(name: str) -> str | None:
            is_own = name in self.variables and self.variables[name].overrides_database
            return known.get(name) if is_own else known.get(FALLBACK_PREFIX + name, known.get(name))

        return {name: text for name in self.build.secrets if (text := find(name)) is not None}

    @property
    def referenced_secret_values(self) -> dict[str, str]:
        """The values of the variables that come from referenced secrets. Git deploys read the files with them."""
        return {
            name: each.value
            for name, each in self.all_variables.items()
            if (each.secret or name not in self.variables) and name != "SOPS_AGE_KEY"
        }

    @property
    def git_variables(self) -> PipelineVariableFields:
        return PipelineVariableFields(
            variables=self.plain_variables,
            secret_variables={name: each.secret for name, each in self.variables.items() if each.secret},
            variables_secret=self.variables_secret,
        )

    def get_service(self, name: str) -> ServiceSettings:
        return self.services.get(name, _NO_SETTINGS)

    def get_effective_settings(self, name: str) -> ServiceSettings:
        """Return a service's settings, with the variables and limits of the service that it extends."""
        own = self.get_service(name)
        if not own.extends:
            return own
        parent, removed = self.get_service(own.extends), {each.path for each in own.patch if each.value is None}

        def inherit[T](field: str, values: dict[str, T]) -> dict[str, T]:
            return {key: each for key, each in values.items() if removed.isdisjoint(((field,), (field, key)))}

        return replace(
            own,
            variables=inherit("env", parent.variables) | own.variables,
            resources=inherit("resources", parent.resources) | own.resources,
        )

    def get_database_connections(self, service: str) -> dict[str, DatabaseConnectionRecord]:
        return self.hidden[service].connections if service in self.hidden else {}

    def without_routes(self) -> StackSettings:
        return replace(
            self,
            services={
                name: replace(each, routes=(), spec=each.spec and replace(each.spec, routes=[]))
                for name, each in self.services.items()
            },
            hidden={name: replace(each, routes=(), added_ports=()) for name, each in self.hidden.items()},
        ).without_empty_entries()

    def without_empty_entries(self) -> StackSettings:
        """Return the settings without empty entries."""
        services = {name: each for name, each in self.services.items() if each != _NO_SETTINGS}
        hidden = {name: each for name, each in self.hidden.items() if each != OverriddenFileValues()}
        # Encoding omits a default only if it is the same object.
        build = _NO_BUILD if self.build == _NO_BUILD else self.build
        return replace(self, services=services, hidden=hidden, build=build)


_NO_SETTINGS = ServiceSettings()


def encode_settings(settings: StackSettings) -> bytes:
    """Encode the settings for storage. Referenced secrets are stored by name, without their values."""
    variables = {name: replace(each, value="") if each.secret else each for name, each in settings.variables.items()}
    stored = replace(settings.without_empty_entries(), variables=variables, shared_variables={}, unreadable={})
    return msgspec.json.encode(stored, order="deterministic")


def decode_settings(data: bytes) -> StackSettings:
    """Decode the JSON written by `encode_settings`. Raises msgspec.DecodeError."""
    return msgspec.json.decode(data, type=StackSettings)
