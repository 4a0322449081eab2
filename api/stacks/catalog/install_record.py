"""Store and load the record of which app catalog template, and which options, a stack was installed with.

The record is stored as a secret in the stack's namespace, and survives `stack rm`.
"""

import hashlib
import re
from compression import zstd

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from api.dispatch.batch import Operation
from api.dispatch.call import Call
from api.formats.compose.files import ComposeFiles
from api.http.errors import Conflict, InvalidRequest
from api.stacks.catalog.values import InstalledValues
from api.stacks.source.stored_variables import open_secret, plan_stack_secret_write
from consensus.model.catalog_source import TEMPLATE_SECRET
from consensus.model.secret_and_config_versions import MAX_BYTES
from consensus.model.stack_deploy import KEPT_DEPLOYS

_MARK = re.compile(r"^# From the template \S+, version (\w+)\.", re.MULTILINE)
_ROUTE = re.compile(r"^ +- domain: (\S+)$", re.MULTILINE)
"""Matches a route in a generated compose file, as `Layout.write` formats it, and captures its domain."""


class GeneratedFilesVersion(Struct, frozen=True):
    """The compose files generated from one `revision` of the template, before any changes by the user.

    `domain` and `values` are copied from the `InstallRecord` at that time. They are None in versions stored before
    Hivemind 0.7.0.
    """

    revision: str
    files: ComposeFiles
    domain: str | None = None
    values: dict[str, str] | None = None


class InstallRecord(Struct, frozen=True, kw_only=True):
    """The options that were used for the most recent installation of a template.

    Attributes:
        template: the template's id.
        values: the given or generated variable values, excluding secret values.
        protect: whether to replicate the stack's data; None if the user has not decided and the cluster has too few
            nodes for replication.
        pooled: whether the volumes were created in the storage pool.
        mounts: by service, the mount paths that replace wrong mount paths in the template.
        ports: the published ports that replace the template's ports.
        exposed: by service, the ports that the image exposes. They are stored so that a route keeps its port when the
            image cannot be read.
        versions: the last few versions of the files, newest first. They are needed because a rollback restores older
            files.
    """

    template: str
    domain: str = ""
    values: dict[str, str] = {}
    protect: bool | None = None
    pooled: bool = False
    durable_responses: bool | None = None
    mounts: dict[str, dict[str, str]] = {}
    ports: dict[str, int] = {}
    exposed: dict[str, tuple[int, ...]] = {}
    versions: list[GeneratedFilesVersion] = []

    def find_files_version(self, files: ComposeFiles | None) -> GeneratedFilesVersion | None:
        """Return the version that a stack's `files` are based on, as identified by their first-line marker.

        Falls back to the newest version if no version matches.
        """
        mark = _find_template_version_comment(files)
        return next(
            (each for each in self.versions if _find_template_version_comment(each.files) == mark),
            next(iter(self.versions), None),
        )

    def with_values_from_files(self, files: ComposeFiles | None) -> InstallRecord:
        """Return a copy of the record with the domain and values that belong to the stack's current `files`.

        The domain and values may differ from the most recently recorded ones, because a rollback may have restored
        older files.
        """
        version = self.find_files_version(files)
        if version is None or version.domain is None or version.values is None:
            return self
        return replace(self, domain=version.domain, values=version.values)

    def get_installed_values(self, files: ComposeFiles | None) -> InstalledValues:
        """Return the hostnames and variables of the installed stack, whose compose files are `files`.

        For a stack that `stack rm` removed, return the ones that it used before its removal.
        """
        if (version := self.find_files_version(files)) is None:
            return InstalledValues()
        lines = (files or version.files).variables.splitlines()
        return InstalledValues(frozenset(_ROUTE.findall(version.files.file)), frozenset(lines))

    def with_generated_files_version(self, revision: str, files: ComposeFiles) -> InstallRecord:
        version = GeneratedFilesVersion(revision, files, self.domain, self.values)
        return replace(self, versions=[version, *(each for each in self.versions if each != version)][:KEPT_DEPLOYS])


def add_template_version_comment(files: ComposeFiles, template: str) -> ComposeFiles:
    """Return `files` with a first-line marker comment that identifies the template version and options."""
    digest = hashlib.sha256(msgspec.msgpack.encode(files)).hexdigest()[:12]
    name = template.replace(" ", "-")
    return replace(
        files, file=f"# From the template {name}, version {digest}. Updates keep your changes.\n{files.file}"
    )


def _find_template_version_comment(files: ComposeFiles | None) -> str:
    found = None if files is None else _MARK.search(files.file)
    return "" if found is None else found[1]


def load_install_record(call: Call, stack: str) -> InstallRecord | None:
    """Return the stack's template record, or None if it has none.

    Raises Conflict if the secret exists but is not a template record. May also raise Unavailable.
    """
    value = open_secret(call, stack, TEMPLATE_SECRET)
    if value is None:
        return None
    try:
        plain = zstd.ZstdDecompressor().decompress(value, max_length=64 * MAX_BYTES)
        return msgspec.msgpack.decode(plain, type=InstallRecord)
    except zstd.ZstdError, msgspec.DecodeError:
        raise Conflict(
            f"secret {stack}/{TEMPLATE_SECRET} is not the record of a template: delete it, or choose another name"
        ) from None


def plan_install_record_write(call: Call, stack: str, record: InstallRecord) -> dict[str, Operation]:
    """Return the API operation that stores `record`, in a dict keyed by a description of the operation.

    The result is empty if the same record is already stored. Raises InvalidRequest.
    """
    value = zstd.compress(msgspec.msgpack.encode(record))
    if len(value) > MAX_BYTES:
        raise InvalidRequest(f"template: expected files of at most {MAX_BYTES // 1024} KiB when compressed")
    return plan_stack_secret_write(call, stack, TEMPLATE_SECRET, value, "The template that the stack is from")
