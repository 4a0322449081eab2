"""Preview environments: a temporary copy of a stack for each pull request.

Each preview is deployed from the pull request's files into its own namespace and tenant.
"""

import hashlib
import re
from collections.abc import Iterator
from typing import Annotated, Literal

from msgspec import Meta, Struct, field

from consensus.model.http_route import WILDCARD, validate_domain
from consensus.model.namespace import Name
from consensus.model.pipeline_step import variable_problems
from consensus.model.sizes_and_durations import Duration, catch_parse_problems, duration_problems
from consensus.model.tenant import Quotas

PREVIEW_LABEL = "hivemind.preview-of"
"""The label on a preview's tenant. Its value is the name of the original stack."""
ENDED_PREVIEW_TTL_S = 30 * 86400.0
"""How long the record of an ended preview is kept, so that a redelivered webhook cannot revive the preview.

Events older than this are ignored.
"""
MAX_PULL_REQUEST_NUMBER = 2**31 - 1
DEFAULT_QUOTAS = Quotas(cpu_limit=2.0, memory_limit="4Gi", storage_limit="20Gi", max_containers=20)
_MAX_LABEL_LENGTH = 63
_Texts = Annotated[list[Annotated[str, Meta(min_length=1, max_length=1024)]], Meta(max_length=100)]


class PreviewSettings(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, omit_defaults=True):
    """The settings for a stack's pull request previews.

    Attributes:
        domain: the parent domain of the previews, which get names such as ``shop-pr-7.preview.example.com``.
        app: the app that is served at the preview's name; by default the first app with a domain, or else with a
            published port.
        limit: how many previews may exist at a time. Additional previews wait.
        lifetime: how long a preview is kept after its latest commit.
        quotas: the quotas of each preview; by default 2 CPUs, 4 GiB of memory, 20 GiB of volumes and images, and 20
            containers.
        forks: whether pull requests from forks get previews. Anyone who can open a pull request can then run containers
            in the cluster.
        isolated: whether a preview's containers can reach only each other. This requires the overlay network.
        files: overrides the stack's files.
        profiles: overrides the stack's profiles.
        variables: variables for the files. Previews do not inherit the stack's variables.
        variables_secret: the name of a secret with additional variables in ``.env`` format. Previews of forks do not
            get it.
    """

    domain: Annotated[str, Meta(min_length=1, max_length=253 - _MAX_LABEL_LENGTH - 1)]
    app: Name | None = None
    limit: Annotated[int, Meta(ge=1, le=1000)] = 5
    lifetime: Duration = "7d"
    quotas: Quotas = DEFAULT_QUOTAS
    forks: bool = False
    isolated: bool = True
    files: _Texts = field(default_factory=list)
    profiles: _Texts = field(default_factory=list)
    variables: dict[str, str] = field(default_factory=dict)
    variables_secret: Name | None = None

    def problems(self) -> Iterator[tuple[str, str]]:
        """Yield (field path, message) for each validation error that the type annotations cannot catch."""
        if self.domain.startswith(WILDCARD):
            yield "domain", f"expected a domain without the wildcard, got {self.domain!r}"
        else:
            yield from catch_parse_problems("domain", validate_domain, self.domain)
        yield from duration_problems(self, ("lifetime",), positive=("lifetime",))
        yield from ((f"quotas.{name}", text) for name, text in self.quotas.problems())
        yield from variable_problems("variables", self.variables)


class PullRequest(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A pull request, as described by a webhook event from the git server.

    Attributes:
        branch: the source branch. `target` is the branch to merge into.
        commit: the hash of the head of `branch`.
        is_fork: whether the author may be someone without push access to the repository.
        changed_at_s: Unix time by the git server's clock, in whole seconds. This is the only way to order webhook
            deliveries.
    """

    number: int
    state: Literal["open", "closed", "merged"]
    title: str = ""
    branch: str = ""
    target: str
    commit: str
    is_fork: bool = False
    changed_at_s: float


class Preview(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The state of a pull request's preview, which may be waiting, active or ended.

    Attributes:
        id: the preview's namespace, which is also the name of its stack, pipeline and tenant.
        stack: the name and namespace of the original stack.
        message: what the preview is waiting for, or why it ended.
        has_namespace: whether the preview has claimed the previously unused namespace and not yet released it. Objects
            in the namespace are deleted only if this is true.
        since_s: when the preview got its latest commit, or when it ended (Unix time).
        retry_at_s: when to retry emptying the namespace after a refusal (Unix time).
        replaced: the superseded commits from events that have the same `changed_at_s` as the current request.
    """

    id: str
    stack: str
    request: PullRequest
    status: Literal["waiting", "active", "ended"]
    message: str = ""
    has_namespace: bool = False
    since_s: float
    retry_at_s: float = 0.0
    replaced: list[str] = field(default_factory=list)


class PreviewLink(Struct, frozen=True, kw_only=True):
    """Links a preview's pipeline to the original stack, the pull request number and the preview's URL."""

    stack: str
    number: int
    url: str


def make_preview_id(stack: str, number: int) -> str:
    """Return the id of a preview, such as ``shop-pr-7``. The id is both a valid name and a valid DNS label."""
    suffix = f"-pr-{number}"
    return make_dns_label(stack, _MAX_LABEL_LENGTH - len(suffix)) + suffix


def make_dns_label(text: str, longest: int = _MAX_LABEL_LENGTH) -> str:
    """Convert `text` to a DNS label. If it has to be changed, a hash is appended to avoid collisions."""
    label = re.sub("[^a-z0-9]+", "-", text).strip("-")
    if label == text and len(label) <= longest:
        return label
    return f"{label[: longest - 9].rstrip('-')}-{hashlib.sha256(text.encode()).hexdigest()[:8]}".lstrip("-")
