"""The requests and answers of the catalogue."""

from __future__ import annotations

from typing import Annotated

from msgspec import Meta, Struct

from api.deploy_engine.execution import DeployedObject
from api.deploy_engine.stages import Stage
from api.deploy_engine.submission import Timeout
from api.views.backup import S3Body
from consensus.model.backup import DirectoryTarget, Retention
from consensus.model.namespace import Name

PUBLIC_SOURCES = {
    "coolify": "https://github.com/coollabsio/coolify",
    "dokploy": "https://github.com/Dokploy/templates",
}
DEFAULT_KEEP = Retention(count=7)


class CatalogSourceItem(Struct, frozen=True, kw_only=True):
    """A collection of templates.

    Attributes:
        url: of its git repository; "" for a folder.
        commit: the one that the templates are from, until the source is updated.
        read_at: null for a public collection that has not been fetched yet.
    """

    name: str
    url: str
    branch: str
    commit: str
    licence: str
    read_at: str | None


class CatalogSourceBody(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A repository or a folder of templates. Fields that are left out stay as they are.

    Attributes:
        url: of a git repository, with ``https://``.
        branch: by default the repository's own default.
        repository_secret: a secret with an access token, or with a user and a password with a colon between them.
        template_files: in place of `url`, the texts of a folder's files by their paths. ``NAME.logo`` is the logo of
            a template, in base64.
    """

    url: Annotated[str, Meta(max_length=2048)] | None = None
    branch: Annotated[str, Meta(max_length=255)] | None = None
    repository_secret: Annotated[str, Meta(max_length=255)] | None = None
    template_files: dict[str, str] | None = None


class CatalogSourcesAnswer(Struct, frozen=True):
    """The sources, in the order in which a name is looked up."""

    sources: list[CatalogSourceItem]


class CatalogSourceAnswer(CatalogSourceItem, frozen=True, kw_only=True):
    """A source that was read. `warnings` name its templates that cannot be read."""

    templates: int
    warnings: list[str]


class TemplateItem(Struct, frozen=True, kw_only=True):
    """A template. Its texts are those of its author.

    Attributes:
        id: its source and its name, such as ``coolify/ghost``.
        website: begins with ``https://`` or ``http://``, or is "".
        licence: of the template, not of the app.
        problem: why it cannot be installed; "" if no reason is known.
        logo: the path of its logo on any node, outside ``/api``, which needs no login; "" if it has none.
    """

    id: str
    name: str
    source: str
    title: str
    description: str
    category: str
    tags: list[str]
    website: str
    licence: str
    problem: str
    logo: str = ""


class TemplatesAnswer(Struct, frozen=True, kw_only=True):
    """The templates that were found, the best first.

    Attributes:
        categories: those of all templates, with their numbers.
        warnings: name the sources that could not be fetched.
    """

    templates: list[TemplateItem]
    categories: dict[str, int]
    warnings: list[str]


class TemplateVariable(Struct, frozen=True, kw_only=True):
    """A variable of a template, which `values` can set.

    Attributes:
        default: "" if it is generated.
        is_required: whether it has neither a default nor a generated value, and the template needs one.
    """

    name: str
    default: str = ""
    is_required: bool = False
    is_generated: bool = False
    is_secret: bool = False


class TemplateDetail(TemplateItem, frozen=True, kw_only=True):
    """A template with what it needs.

    Attributes:
        images: by service.
        ports: those that it publishes on the nodes; of a range, the first.
        wants: the node access, published ports and external volumes that it requires, as text.
    """

    source_url: str
    commit: str
    needs_domain: bool = False
    variables: list[TemplateVariable] = []
    images: dict[str, str] = {}
    ports: list[int] = []
    wants: list[str] = []
    instructions: str = ""


class TemplateBackups(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Where the backups of all volumes go. The fields are those of a backup schedule.

    Attributes:
        keep: by default the newest 7 backups. ``{}`` keeps all.
    """

    target: DirectoryTarget | S3Body
    schedule: str = "@daily"
    passphrase: str | None = None
    keep: Retention | None = None


class TemplateInstallBody(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A template to install, or to update a stack to. What an earlier installation was given stays if it is left out.

    Attributes:
        template: such as ``ghost`` or ``coolify/ghost``.
        template_files: in place of `template`, the texts of one template's files by their paths.
        name: of the stack; by default the template's name.
        domain: of the app. Further services with a domain get names below it.
        values: of the template's variables.
        ports: for a port that the template publishes on the nodes, the one to use instead.
        protect: whether volumes get copies, and PostgreSQL is managed. By default, the copies follow once three nodes
            can have them.
        durable_responses: whether responses to writes wait for replication, so that a failover loses none of them.
        backups: adds a backup schedule to each volume that has none.
        revision: from the answer of a dry run. The request is refused if the template has changed since.
        dry_run, stage, atomic, timeout: as for ``PUT /stacks/{stack_name}``.
    """

    template: Annotated[str, Meta(max_length=255)] | None = None
    template_files: dict[str, str] | None = None
    name: Name | None = None
    domain: Annotated[str, Meta(max_length=255)] | None = None
    values: dict[str, str] = {}
    ports: dict[str, Annotated[int, Meta(ge=1, le=65535)]] = {}
    protect: bool | None = None
    durable_responses: bool | None = None
    backups: TemplateBackups | None = None
    revision: str | None = None
    dry_run: bool = False
    stage: Stage | None = None
    atomic: bool = False
    timeout: Timeout | None = None


class TemplateLogin(Struct, frozen=True):
    """A variable of a service that looks like the user or the password of its first account.

    Attributes:
        value: null if it is yet to be generated, or a secret that the user may not read.
    """

    service: str
    name: str
    value: str | None


class InstallationAnswer(Struct, frozen=True, kw_only=True):
    """The plan or the result of an installation. The fields from `objects` on are those of a stack's deploy.

    Attributes:
        name: of the stack.
        missing: in a dry run, the variables that need a value, and ``domain`` if that is missing. There is no plan
            until they are given.
        wants: the node access, published ports and external volumes that the apps require, as text.
        protection: the copies and backups that the stack gets, and what they cost.
        diff: for a stack that was installed before, the changes of its files, as a unified diff.
    """

    name: str
    message: str
    template: TemplateItem
    revision: str
    missing: list[TemplateVariable] = []
    addresses: list[str] = []
    logins: list[TemplateLogin] = []
    instructions: str = ""
    wants: list[str] = []
    protection: list[str] = []
    diff: str = ""
    objects: list[DeployedObject] = []
    warnings: list[str] = []
    deferred: list[DeployedObject] = []
    checkpoint: str | None = None
    deploy: int | None = None


class NewerImage(Struct, frozen=True, kw_only=True):
    """A tag that points to another image than the one that a service runs.

    Attributes:
        digest: the running one; null if it is unknown, because the registry was unreachable at the deploy.
        was_rolled_back: whether the stack was rolled back from `new_digest`. An upgrade then needs `retry`.
    """

    service: str
    image: str
    digest: str | None
    new_digest: str
    was_rolled_back: bool


class TemplateStack(Struct, frozen=True, kw_only=True):
    """A stack from a template.

    Attributes:
        is_outdated: whether its source has another version of the template; null if no source has the template.
        new_images: those that an upgrade can deploy. Null if none was found and a registry could not be checked.
    """

    name: str
    template: str
    domain: str
    is_outdated: bool | None
    new_images: list[NewerImage] | None = None


class TemplateStacksAnswer(Struct, frozen=True):
    """The stacks that were installed from templates. `warnings` name those that could not be checked."""

    stacks: list[TemplateStack]
    warnings: list[str]


class TemplateUpgradeBody(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A stack to upgrade to the newest images of its tags.

    Attributes:
        name: of the stack.
        retry: whether to include images that were rolled back.
        revision: from the response to a dry run. The request is refused if the images have changed since.
        dry_run, atomic, timeout: as for ``PUT /stacks/{stack_name}``.
    """

    name: Name
    retry: bool = False
    revision: str | None = None
    dry_run: bool = False
    atomic: bool = False
    timeout: Timeout | None = None


class TemplateUpgradeAnswer(Struct, frozen=True, kw_only=True):
    """The plan or the result of an upgrade. The fields from `objects` on are those of a stack's deploy."""

    name: str
    message: str
    revision: str
    images: list[NewerImage] = []
    objects: list[DeployedObject]
    warnings: list[str]
    deferred: list[DeployedObject] = []
    checkpoint: str | None = None
    deploy: int | None = None
