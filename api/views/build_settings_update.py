"""The request body that updates a stack's build settings, and how it is applied to them."""

from typing import Any

from msgspec import UNSET, Struct, UnsetType
from msgspec.structs import asdict, replace

from consensus.model.stack_build_settings import Method, StackBuild


class BuildChange(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, omit_defaults=True):
    """A partial update of a stack's build settings (`StackBuild`).

    Omitted fields are unchanged, and null removes a setting.

    Attributes:
        secrets: maps the name of a stack variable or database URL to whether builds receive it as a build secret. Names
            that are not listed are unchanged.
    """

    build_method: Method | UnsetType | None = UNSET
    install_command: str | UnsetType | None = UNSET
    build_command: str | UnsetType | None = UNSET
    start_command: str | UnsetType | None = UNSET
    output_folder: str | UnsetType | None = UNSET
    system_packages: tuple[str, ...] | UnsetType | None = UNSET
    publish_server_code: bool | UnsetType | None = UNSET
    ignore_env_file: bool | UnsetType | None = UNSET
    discard_paths: tuple[str, ...] | UnsetType | None = UNSET
    secrets: dict[str, bool] = {}

    def list_changed_fields(self) -> list[str]:
        """Return the names of the fields that this update sets."""
        return [name for name, value in asdict(self).items() if value is not UNSET and value != {}]

    def apply_to(self, build: StackBuild) -> StackBuild:
        defaults = asdict(StackBuild())
        given: dict[str, Any] = {name: getattr(self, name) for name in self.list_changed_fields()}
        given["secrets"] = tuple(
            sorted(name for name in {*build.secrets, *self.secrets} if self.secrets.get(name, True))
        )
        return replace(build, **{name: defaults[name] if value is None else value for name, value in given.items()})
