"""API routes for the catalogue of app templates: its sources, their templates, and the installed stacks.

The catalogue is imported lazily, so that a daemon which never uses it does not load it.
"""

from collections import Counter
from collections.abc import Mapping
from typing import Any

import msgspec
from msgspec.structs import asdict

from api.dispatch.call import Call
from api.http.errors import InvalidRequest, NotFound
from api.http.parameter import Kind, Parameter
from api.http.responses import Message, Response
from api.resources.route import Route
from api.stacks.catalog.model import (
    CatalogSourceAnswer,
    CatalogSourceBody,
    CatalogSourcesAnswer,
    InstallationAnswer,
    TemplateDetail,
    TemplateInstallBody,
    TemplatesAnswer,
    TemplateStacksAnswer,
    TemplateUpgradeAnswer,
    TemplateUpgradeBody,
)
from consensus.authorization.access import VIEW_ENV, Access
from consensus.commands import DeleteCatalogSource, SetCatalogSource
from consensus.model.catalog_source import CatalogSource
from consensus.model.namespace import Name
lazy from api.stacks.catalog import image_upgrade, installing, sources, templates

_SOURCE = Parameter("source", description="the only source to look in; by default all")
_REFRESH = Parameter("refresh", Kind.BOOLEAN, "check the registries now; by default, results are cached for 6 hours")


async def search_templates(call: Call) -> Response:
    """Search for templates. The first request fetches the public collections."""
    catalog, only, category = (
        call.services.get_or_create_singleton(sources.TemplateCache),
        _read_source_parameter(call),
        call.query.text("category"),
    )
    offered = [each for each in await catalog.list_templates(call, only) if not each.is_ignored]
    found = (each.item for each in templates.search_templates(offered, call.query.text("keyword") or ""))
    return Response(
        TemplatesAnswer(
            templates=[each for each in found if not category or category.lower() in (each.category, *each.tags)],
            categories=dict(Counter(each.item.category for each in offered if each.item.category).most_common()),
            warnings=catalog.list_fetch_warnings(call),
        )
    )


async def get_template(call: Call) -> Response:
    """Get a template.

    The response lists its variables and images, and the node access, ports and external volumes that it requires.
    """
    reference = "/".join(filter(None, (_read_source_parameter(call), call.path["template_name"])))
    template = await call.services.get_or_create_singleton(sources.TemplateCache).find_template(call, reference)
    return Response(await installing.describe_template(call, template))


def _read_source_parameter(call: Call) -> str:
    name, known = call.query.text(_SOURCE.name) or "", [each.name for each in sources.list_sources(call)]
    if name and name not in known:
        raise InvalidRequest(f"source: expected one of the sources ({', '.join(known) or 'none'}), got {name!r}")
    return name


async def install_template(call: Call) -> Response:
    """Install a template as a stack, or update such a stack.

    An update keeps the stack's passwords and the user's changes.
    """
    return Response(await installing.install(call, await call.decode_body(TemplateInstallBody)))


async def list_template_stacks(call: Call) -> Response:
    """List the stacks installed from templates, and whether newer templates or images are available."""
    return Response(await installing.list_template_stacks(call, refresh=bool(call.query.boolean(_REFRESH.name))))


async def upgrade_template_stack(call: Call) -> Response:
    """Upgrade a stack installed from a template to the newest images of its tags. Its settings are unchanged."""
    return Response(await image_upgrade.upgrade(call, await call.decode_body(TemplateUpgradeBody)))


async def list_catalog_sources(call: Call) -> Response:
    """List the sources of the catalogue."""
    return Response(CatalogSourcesAnswer(list(map(sources.describe_source, sources.list_sources(call)))))


async def set_catalog_source(call: Call) -> Response:
    """Add a template source, or update it to the newest commit. Installed stacks are unchanged."""
    body, name = await call.decode_body(CatalogSourceBody), call.path["source_name"]
    try:
        msgspec.convert(name, Name)
    except msgspec.ValidationError:
        raise InvalidRequest(f"expected a name of lowercase letters, digits and dashes, got {name!r}") from None
    source, templates = await sources.read_source_templates(
        call, sources.apply_source_settings(call, name, body), body.template_files
    )
    await call.propose(SetCatalogSource(source))
    offered = [each.item for each in templates if not each.is_ignored]
    warnings = [f"template {each.id}: {each.problem}" for each in offered if each.problem]
    answer = CatalogSourceAnswer(**asdict(sources.describe_source(source)), templates=len(offered), warnings=warnings)
    return Response(answer)


async def remove_catalog_source(call: Call) -> Response:
    """Remove a template source, including a public one. Stacks installed from it are kept."""
    name = call.path["source_name"]
    if all(each.name != name for each in sources.list_sources(call)):
        raise NotFound(f"there is no source {name!r}")
    # Store an empty row for a public collection, which would otherwise be fetched again.
    is_public = name in call.deps.settings.public_catalogs
    await call.propose(SetCatalogSource(CatalogSource(name=name)) if is_public else DeleteCatalogSource(name))
    return Response(Message(name=name, message="Source removed successfully"))


_DEPLOYER_ACCESS: Mapping[str, Any] = {
    "access": VIEW_ENV.access,
    "permission": VIEW_ENV.permission,
    "sifted": True,
    "batchable": False,
}
"""Access rules for users who may deploy in at least one namespace, because a team's templates may be private."""
_ADMIN_ACCESS: Mapping[str, Any] = {"access": Access.ADMIN, "permission": "cluster:update", "batchable": False}
ROUTES = (
    Route(
        method="GET",
        path="/catalog/templates",
        **_DEPLOYER_ACCESS,
        handler=search_templates,
        parameters=(
            Parameter("keyword", description="words in the name, the description or the tags"),
            Parameter("category", description="a category or a tag"),
            _SOURCE,
        ),
        answer=TemplatesAnswer,
    ),
    Route(
        method="GET",
        path="/catalog/templates/{template_name}",
        **_DEPLOYER_ACCESS,
        handler=get_template,
        parameters=(_SOURCE,),
        answer=TemplateDetail,
    ),
    Route(
        method="POST",
        path="/catalog/install",
        **_DEPLOYER_ACCESS,
        handler=install_template,
        body=TemplateInstallBody,
        answer=InstallationAnswer,
        replicated=False,
    ),
    Route(
        method="GET",
        path="/catalog/installed",
        **_DEPLOYER_ACCESS,
        handler=list_template_stacks,
        parameters=(_REFRESH,),
        answer=TemplateStacksAnswer,
    ),
    Route(
        method="POST",
        path="/catalog/upgrade",
        **_DEPLOYER_ACCESS,
        handler=upgrade_template_stack,
        body=TemplateUpgradeBody,
        answer=TemplateUpgradeAnswer,
        replicated=False,
    ),
    Route(
        method="GET",
        path="/catalog/sources",
        **_DEPLOYER_ACCESS,
        handler=list_catalog_sources,
        answer=CatalogSourcesAnswer,
    ),
    Route(
        method="PUT",
        path="/catalog/sources/{source_name}",
        **_ADMIN_ACCESS,
        handler=set_catalog_source,
        body=CatalogSourceBody,
        answer=CatalogSourceAnswer,
    ),
    Route(
        method="DELETE",
        path="/catalog/sources/{source_name}",
        **_ADMIN_ACCESS,
        handler=remove_catalog_source,
        answer=Message,
    ),
)
