"""Fetch the sources (template collections) of the app catalog, and cache their templates in memory.

The files of each source are stored in the replicated state, so that all nodes offer the same templates, even without
internet access.
"""

import tempfile
from collections.abc import Mapping
from compression import zstd
from pathlib import Path
from urllib.parse import quote

import msgspec
import trio
from msgspec.structs import replace

from api.deps import Deps
from api.dispatch.call import Call
from api.http.errors import ApiError, InvalidRequest, NotFound, require_feature_level
from api.stacks.catalog import logo_files
from api.stacks.catalog.model import CatalogSourceBody, CatalogSourceItem
from api.stacks.catalog.template_files import MAX_SOURCE_BYTES, PATTERNS, read_templates
from api.stacks.catalog.templates import Template, detect_licence, parse_templates, search_templates
from api.views.container import format_optional_time
from consensus.authorization.access import Access, RequiredPermission
from consensus.commands import SetCatalogSource
from consensus.log.errors import OutcomeUnknown, Unavailable
from consensus.log.feature_levels import CATALOG
from consensus.model.catalog_source import CatalogSource
from consensus.model.namespace import DEFAULT, split
from consensus.model.pipeline import is_valid_git_ref
from consensus.model.request_origin import Origin
from consensus.model.secret import SecretUnavailable
from consensus.queries.namespace_authorization import make_namespace_lookup
from consensus.store.name_resolution import find_row_key
from runtime.pipelines.checkout import RefMissing, Repository
from runtime.pipelines.git_urls import CheckoutFailed, check_url

_MAX_PACKED_BYTES = 2 << 20
"""The maximum compressed size of a source. For comparison, the public collections are 170 and 310 KB."""
_RETRY_S = 300.0
"""The delay before a failed fetch is retried.

Without this delay, every search on a cluster without internet access would wait for the fetch to fail.
"""


class TemplateCache:
    """A node's in-memory cache of the app catalog's templates, created on the first request."""

    def __init__(self, deps: Deps) -> None:
        self._templates: dict[str, tuple[CatalogSource, list[Template]]] = {}
        self._failures: dict[str, tuple[float, str]] = {}
        self._fetching = trio.Lock()

    async def list_templates(self, call: Call, only: str = "", *, fetches: bool = True) -> list[Template]:
        """Return the templates of all sources, or of the source named `only`, in the order of `list_sources`."""
        if fetches and any(only in ("", each.name) for each in list_sources(call) if not each.files):
            async with self._fetching, trio.open_nursery() as nursery:
                for source in list_sources(call):
                    if not source.files and only in ("", source.name):
                        nursery.start_soon(self._fetch_source_first_time, call, source)
        sources, found = [source for source in list_sources(call) if source.files], []
        self._templates = {each.name: self._templates[each.name] for each in sources if each.name in self._templates}
        for source in (each for each in sources if only in ("", each.name)):
            known = self._templates.get(source.name)
            if known is None or known[0] != source:
                known = self._templates[source.name] = (
                    source,
                    await trio.to_thread.run_sync(_load_source_templates, source),
                )
            found += known[1]
        return found

    def list_fetch_warnings(self, call: Call) -> list[str]:
        """Return a warning for each source that could not be fetched, with the reason."""
        missing = (each.name for each in list_sources(call) if not each.files and each.name in self._failures)
        return [f"source {name} cannot be fetched: {self._failures[name][1]}" for name in missing]

    async def find_template(self, call: Call, reference: str) -> Template:
        """Return the template ``NAME`` or ``SOURCE/NAME``. Raises NotFound."""
        only, _, name = reference.rpartition("/")
        seen: list[Template] = []
        # Search the sources one at a time, so that finding a team's own template needs no network access.
        for source in (each for each in list_sources(call) if only in ("", each.name)):
            seen += await self.list_templates(call, source.name)
            if usable := [each for each in seen if each.item.name.lower() == name.lower() and not each.item.problem]:
                return usable[0]
        if broken := [each for each in seen if each.item.name.lower() == name.lower()]:
            return broken[0]
        similar = [each.item.id for each in search_templates(seen, name) if not each.is_ignored][:5]
        hint = f"similar ones are {', '.join(similar)}" if similar else "`hivemind catalog search` lists them"
        raise NotFound("; ".join([f"there is no template {reference!r}", hint, *self.list_fetch_warnings(call)]))

    async def _fetch_source_first_time(self, call: Call, source: CatalogSource) -> None:
        failed = self._failures.get(source.name)
        if failed is not None and trio.current_time() < failed[0]:
            return
        try:
            command = SetCatalogSource((await read_source_templates(call, source, None))[0], is_first=True)
            # Don't use `call.propose`: every user who may search must be able to trigger this fetch, even with a role
            # limited to one namespace.
            origin = Origin(user_id=call.identity.user_id, address=call.address, action=call.route.name, target="")
            await call.deps.proposer.propose(command, timeout_s=call.deps.settings.propose_timeout_s, origin=origin)
        except (ApiError, Unavailable, OutcomeUnknown) as error:
            self._failures[source.name] = trio.current_time() + _RETRY_S, str(error).removeprefix("url: ")


def list_sources(call: Call) -> list[CatalogSource]:
    """Return the team's own catalog sources, followed by the public sources.

    A source that has never been fetched has no `files`.
    """
    rows, public = call.state.catalog_sources, call.deps.settings.public_catalogs
    stored = [rows[name] for name in sorted(rows) if name not in public]
    stored += [rows.get(name, CatalogSource(name=name, url=url)) for name, url in public.items()]
    return [source for source in stored if source.files or source.url]


def describe_source(source: CatalogSource) -> CatalogSourceItem:
    return CatalogSourceItem(
        name=source.name,
        url=source.url,
        branch=source.branch,
        commit=source.commit,
        licence=source.licence,
        read_at=format_optional_time(source.read_at_s or None),
    )


def apply_source_settings(call: Call, name: str, body: CatalogSourceBody) -> CatalogSource:
    """Return the source `name` with the settings in `body` applied. Raises InvalidRequest."""
    if body.template_files is not None:
        if given := [field for field in ("url", "branch", "repository_secret") if getattr(body, field)]:
            raise InvalidRequest(f"{given[0]}: expected none beside `template_files`, which are those of a folder")
        return CatalogSource(name=name)
    before = call.state.catalog_sources.get(name, CatalogSource(name=name))
    url = body.url or before.url or ("" if before.files else call.deps.settings.public_catalogs.get(name, ""))
    if not url:
        why = "is a folder, which is updated by adding it again" if before.files else "does not exist yet"
        raise InvalidRequest(f"url: required, or else `template_files`: source {name!r} {why}")
    # Drop the old settings if the URL changes, so that one repository's credentials are never sent to another.
    kept = before if url == before.url else CatalogSource(name=name)
    branch = kept.branch if body.branch is None else body.branch
    if branch and not is_valid_git_ref(branch):
        raise InvalidRequest(f"branch: expected the name of a branch, got {branch!r}")
    secret = kept.repository_secret if body.repository_secret is None else body.repository_secret
    return CatalogSource(name=name, url=url, branch=branch, repository_secret=secret)


async def read_source_templates(
    call: Call, source: CatalogSource, files: Mapping[str, str] | None
) -> tuple[CatalogSource, list[Template]]:
    """Read a catalog source, and return the updated source and its templates.

    The templates are read from `files` if given, and otherwise fetched from the source's Git repository. Raises
    ApiError.
    """
    require_feature_level(call.state.feature_level, CATALOG)
    field, commit = "url" if files is None else "template_files", ""
    if files is None:
        try:
            check_url(source.url, ["https"])
            repository = Repository(source.url, _read_git_credentials(call, source.repository_secret), call.deps.urls)
            patterns = PATTERNS if source.is_public_repository else (*PATTERNS, *logo_files.PATTERNS)
            with tempfile.TemporaryDirectory(prefix="hivemind-catalog-") as folder:
                commit = await repository.check_out_sparse(source.branch or "HEAD", Path(folder), patterns)
                files = await trio.to_thread.run_sync(read_templates, Path(folder), source.name)
                if not source.is_public_repository:
                    files = await trio.to_thread.run_sync(logo_files.embed_logos, Path(folder), files)
        except (CheckoutFailed, OSError) as error:
            raise InvalidRequest(f"{'branch' if isinstance(error, RefMissing) else 'url'}: {error}") from None
    templates = await trio.to_thread.run_sync(parse_templates, source.name, files)
    if not templates:
        raise InvalidRequest(f"{field}: expected templates, as NAME.yaml for Coolify or NAME/template.toml for Dokploy")
    packed = await trio.to_thread.run_sync(_compress_source_files, files, field)
    return replace(source, commit=commit, licence=detect_licence(files), read_at_s=call.now_s, files=packed), templates


def _read_git_credentials(call: Call, secret: str) -> str:
    if not secret:
        return ""
    namespace, name = split(secret)
    call.identity.authorise_in_namespace(RequiredPermission(Access.OPERATE, "secrets:read"), namespace or DEFAULT)
    key = find_row_key(make_namespace_lookup(call.state, "secrets"), namespace or DEFAULT, name)
    if key is None:
        raise InvalidRequest(f"repository_secret: there is no secret {secret!r}")
    try:
        return call.deps.secret_values.open(call.state, key, call.state.secrets[key].version).decode().strip()
    except (SecretUnavailable, UnicodeDecodeError) as error:
        raise InvalidRequest(f"repository_secret: {error}") from None


def _compress_source_files(files: Mapping[str, str], field: str) -> bytes:
    data = msgspec.msgpack.encode(files)
    if len(data) > MAX_SOURCE_BYTES or len(packed := zstd.compress(data, 9)) > _MAX_PACKED_BYTES:
        limits = f"{MAX_SOURCE_BYTES >> 20} MiB of templates, and {_MAX_PACKED_BYTES >> 20} MiB when compressed"
        raise InvalidRequest(f"{field}: expected at most {limits}")
    return packed


def decompress_source_files(source: CatalogSource) -> dict[str, str]:
    return msgspec.msgpack.decode(zstd.decompress(source.files), type=dict[str, str])


def _load_source_templates(source: CatalogSource) -> list[Template]:
    files, prefix = decompress_source_files(source), f"/logos/{source.name}/{source.logo_url_token}/"
    fetched = logo_files.map_candidate_logo_paths(files) if source.is_public_repository else {}

    def add_logo(template: Template) -> Template:
        name = template.item.name
        has_logo = name in fetched or name + logo_files.EMBEDDED in files
        return replace(template, item=replace(template.item, logo=prefix + quote(name))) if has_logo else template

    return list(map(add_logo, parse_templates(source.name, files)))
