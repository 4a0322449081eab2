"""The request and response types of the app catalog API."""

from typing import Annotated

from msgspec import Meta, Struct

from api.deploy_engine.commit.execution import DeployedObject
from api.deploy_engine.plan.stages import Stage
from api.views.backup_schedule import S3Body
from consensus.model.backup import DirectoryTarget, Retention
from consensus.model.namespace import Name
from consensus.model.stack_deploy import Timeout

DEFAULT_KEEP = Retention(count=7)


class CatalogSourceItem(Struct, frozen=True, kw_only=True):
    """A source of app catalog templates: a git repository or an uploaded folder.

    Attributes:
        url: the URL of its git repository; "" for a folder.
        commit: the commit that the templates come from, until the source is updated.
        read_at: when the source was read; null for a public collection that has not been fetched yet.
    """

    name: str
    url: str
    branch: str
    commit: str
    licence: str
    read_at: str | None


class CatalogSourceBody(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The settings of a template source, either a repository or a folder. Omitted fields are left unchanged.

    Attributes:
        url: the ``https://`` URL of a git repository.
        branch: the branch to read; by default the repository's default branch.
        repository_secret: a secret that holds an access token, or a user and a password separated by a colon.
        template_files: instead of `url`, the contents of a folder's files by path. ``NAME.logo`` is a template's logo
            in base64.
    """

    url: Annotated[str, Meta(max_length=2048)] | None = None
    branch: Annotated[str, Meta(max_length=255)] | None = None
    repository_secret: Annotated[str, Meta(max_length=255)] | None = None
    template_files: dict[str, str] | None = None


class CatalogSourcesAnswer(Struct, frozen=True):
    """The template sources, in the order in which template names are looked up."""

    sources: list[CatalogSourceItem]


class CatalogSourceAnswer(CatalogSourceItem, frozen=True, kw_only=True):
    """A template source after it has been read. `warnings` lists its unreadable templates."""

    templates: int
    warnings: list[str]


class TemplateItem(Struct, frozen=True, kw_only=True):
    """A template in the app catalog. Its descriptive texts come from its author.

    Attributes:
        id: its source and its name, such as ``coolify/ghost``.
        website: a URL that begins with ``https://`` or ``http://``, or "".
        licence: the licence of the template, not of the app.
        problem: why it cannot be installed; "" if no reason is known.
        logo: the path of its logo on any node, which is outside ``/api`` and needs no login; "" if it has none.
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
    """The templates that match a search, best match first.

    Attributes:
        categories: the categories of all templates, each with its number of templates.
        warnings: the sources that could not be fetched.
    """

    templates: list[TemplateItem]
    categories: dict[str, int]
    warnings: list[str]


class TemplateVariable(Struct, frozen=True, kw_only=True):
    """A template variable, which can be set through `values`.

    Attributes:
        default: the default value; "" if the value is generated.
        is_required: whether the template needs a value and has neither a default nor a generated one.
    """

    name: str
    default: str = ""
    is_required: bool = False
    is_generated: bool = False
    is_secret: bool = False


class TemplateDetail(TemplateItem, frozen=True, kw_only=True):
    """A template with its variables, images and requirements.

    Attributes:
        images: the image of each service.
        ports: the ports that it publishes on the nodes; for a range, only the first.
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
    """The backup settings for all volumes of a template. The fields are as in a backup schedule.

    Attributes:
        keep: the retention; by default the newest 7 backups. ``{}`` keeps all.
    """

    target: DirectoryTarget | S3Body
    schedule: str = "@daily"
    passphrase: str | None = None
    keep: Retention | None = None


class TemplateInstallBody(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A request to install a template, or to update a stack from it. Omitted fields keep their earlier values.

    Attributes:
        template: the template's name or ID, such as ``ghost`` or ``coolify/ghost``.
        template_files: instead of `template`, the contents of one template's files by path.
        name: the stack's name; by default the template's name.
        domain: the app's domain. Other services that need a domain get subdomains of it.
        values: values for the template's variables.
        ports: maps a port that the template publishes on the nodes to the port to use instead.
        protect: whether volumes are replicated and PostgreSQL is managed. By default, replication starts once three
            nodes support it.
        durable_responses: whether responses to writes wait for replication, so that a failover loses none of them.
        backups: adds a backup schedule to each volume that has none.
        revision: the revision from the response to a dry run. The request is rejected if the template has changed
            since.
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
    """A service variable that appears to hold the user name or the password of the service's initial account.

    Attributes:
        value: null if it has not been generated yet, or is a secret that the user may not read.
    """

    service: str
    name: str
    value: str | None


class InstallationAnswer(Struct, frozen=True, kw_only=True):
    """The plan or the result of a template installation.

    `objects`, `warnings`, `deferred`, `checkpoint` and `deploy` mean the same as in the response to a stack deploy.

    Attributes:
        name: the stack's name.
        missing: in a dry run, the variables that need a value, including ``domain`` if it is missing. There is no plan
            until they are given.
        wants: the node access, published ports and external volumes that the apps require, as text.
        protection: the volume replication and backups that the stack gets, and what they cost.
        diff: for a stack that was installed before, the changes to its files as a unified diff.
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
    """A service whose image tag now points to a different image than the one that it runs.

    Attributes:
        digest: the running digest; null if it is unknown because the registry was unreachable during the deploy.
        was_rolled_back: whether the stack was rolled back from `new_digest`. An upgrade then needs `retry`.
    """

    service: str
    image: str
    digest: str | None
    new_digest: str
    was_rolled_back: bool


class TemplateStack(Struct, frozen=True, kw_only=True):
    """A stack that was installed from a template.

    Attributes:
        is_outdated: whether its source has a different version of the template; null if no source has the template.
        new_images: the newer images that an upgrade can deploy; null if none was found and a registry could not be
            checked.
    """

    name: str
    template: str
    domain: str
    is_outdated: bool | None
    new_images: list[NewerImage] | None = None


class TemplateStacksAnswer(Struct, frozen=True):
    """The stacks that were installed from templates. `warnings` lists those that could not be checked."""

    stacks: list[TemplateStack]
    warnings: list[str]


class TemplateUpgradeBody(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A request to upgrade a stack to the newest images for its tags.

    Attributes:
        name: the stack's name.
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
    """The plan or the result of upgrading a template's stack to newer images.

    `objects`, `warnings`, `deferred`, `checkpoint` and `deploy` mean the same as in the response to a stack deploy.
    """

    name: str
    message: str
    revision: str
    images: list[NewerImage] = []
    objects: list[DeployedObject]
    warnings: list[str]
    deferred: list[DeployedObject] = []
    checkpoint: str | None = None
    deploy: int | None = None
