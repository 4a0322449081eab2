"""What a stack remembers of its template. It is a secret of the stack's namespace, and outlives `stack rm`."""

from __future__ import annotations

import hashlib
import re

import msgspec
import zstandard
from msgspec import Struct
from msgspec.structs import replace

from api.dispatch.batch import Operation
from api.dispatch.call import Call
from api.formats.catalog.values import Installed
from api.formats.compose.files import ComposeFiles
from api.formats.compose.stored_variables import open_secret, plan_secret
from api.http.errors import Conflict, InvalidRequest
from consensus.model.catalog_source import TEMPLATE_SECRET
from consensus.model.stack_deploy import KEPT_DEPLOYS
from consensus.model.versions import MAX_BYTES

_MARK = re.compile(r"^# From the template \S+, version (\w+)\.", re.MULTILINE)
_ROUTE = re.compile(r"^ +- domain: (\S+)$", re.MULTILINE)
"""A route as `Layout.write` writes it."""


class Version(Struct, frozen=True):
    """The files as they came from the template with the `revision`, before the user's changes.

    `domain` and `values` are those of the record at that time; None in versions that were stored before 0.7.0.
    """

    revision: str
    files: ComposeFiles
    domain: str | None = None
    values: dict[str, str] | None = None


class Record(Struct, frozen=True, kw_only=True):
    """The choices of the last installation.

    Attributes:
        template: its id.
        values: those that were given or generated, without the secret ones.
        protect: None while nobody has decided, and the cluster is too small.
        pooled: whether the volumes were created in the storage pool.
        mounts: by service, the mount paths that replace wrong ones of the template.
        ports: the published ports that replace those of the template.
        exposed: by service, the image's ports, so that a route keeps its port while the image cannot be read.
        versions: the last few, the newest first. A deploy that is taken back brings older files back.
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
    versions: list[Version] = []

    def find_version(self, files: ComposeFiles | None) -> Version | None:
        """Return the version that a stack's `files` come from: that of their first line, or else the newest."""
        mark = _find_mark(files)
        return next((each for each in self.versions if _find_mark(each.files) == mark), next(iter(self.versions), None))

    def follow_rollback(self, files: ComposeFiles | None) -> Record:
        """Return the record with the domain and values of the stack's `files`, which a rollback may have restored."""
        version = self.find_version(files)
        if version is None or version.domain is None or version.values is None:
            return self
        return replace(self, domain=version.domain, values=version.values)

    def describe_installed(self, files: ComposeFiles | None) -> Installed:
        """Return what the stack with these `files` uses, or what it used before `stack rm`."""
        if (version := self.find_version(files)) is None:
            return Installed()
        lines = (files or version.files).variables.splitlines()
        return Installed(frozenset(_ROUTE.findall(version.files.file)), frozenset(lines))

    def add_version(self, revision: str, files: ComposeFiles) -> Record:
        version = Version(revision, files, self.domain, self.values)
        return replace(self, versions=[version, *(each for each in self.versions if each != version)][:KEPT_DEPLOYS])


def mark_files(files: ComposeFiles, template: str) -> ComposeFiles:
    """Return `files` with a first line that tells them from those of other versions and choices."""
    digest = hashlib.sha256(msgspec.msgpack.encode(files)).hexdigest()[:12]
    name = template.replace(" ", "-")
    return replace(
        files, file=f"# From the template {name}, version {digest}. Updates keep your changes.\n{files.file}"
    )


def _find_mark(files: ComposeFiles | None) -> str:
    found = None if files is None else _MARK.search(files.file)
    return "" if found is None else found[1]


def load_record(call: Call, stack: str) -> Record | None:
    """Raises Conflict if the secret is something else, and Unavailable."""
    value = open_secret(call, stack, TEMPLATE_SECRET)
    if value is None:
        return None
    try:
        reader = zstandard.ZstdDecompressor().stream_reader(value)
        return msgspec.msgpack.decode(reader.read(64 * MAX_BYTES), type=Record)
    except (zstandard.ZstdError, msgspec.DecodeError):
        raise Conflict(
            f"secret {stack}/{TEMPLATE_SECRET} is not the record of a template: delete it, or choose another name"
        ) from None


def plan_record(call: Call, stack: str, record: Record) -> dict[str, Operation]:
    """Return the operation that stores `record`, by its title; none if it is stored. Raises InvalidRequest."""
    value = zstandard.compress(msgspec.msgpack.encode(record))
    if len(value) > MAX_BYTES:
        raise InvalidRequest(f"template: expected files of at most {MAX_BYTES // 1024} KiB when compressed")
    return plan_secret(call, stack, TEMPLATE_SECRET, value, "The template that the stack is from")
