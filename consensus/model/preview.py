"""Previews: copies of a stack, each from the files of one pull request, in a namespace and a tenant of its own."""

from __future__ import annotations

import hashlib
import re
from collections.abc import Iterator
from typing import Annotated, Literal

from msgspec import Meta, Struct, field

from consensus.model.http_route import WILDCARD, valid_domain
from consensus.model.namespace import Name
from consensus.model.pipeline_step import variable_problems
from consensus.model.quantity import Duration, duration_problems, unreadable
from consensus.model.tenant import Quotas

PREVIEW_LABEL = "hivemind.preview-of"
"""On the tenant of a preview, with the name of its stack."""
REMEMBERED_S = 30 * 86400.0
"""How long an ended preview is remembered, so that no repeated delivery revives it. Older events are ignored."""
MOST_NUMBER = 2**31 - 1
DEFAULT_QUOTAS = Quotas(cpu_limit=2.0, memory_limit="4Gi", storage_limit="20Gi", max_containers=20)
_LONGEST_LABEL = 63
_Texts = Annotated[list[Annotated[str, Meta(min_length=1, max_length=1024)]], Meta(max_length=100)]


class PreviewSettings(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, omit_defaults=True):
    """How the pull requests of a stack's repository get previews.

    Attributes:
        domain: previews have names one level below it, such as ``shop-pr-7.preview.example.com``.
        app: the app that gets this name; by default the first one with a domain, or else with a published port.
        limit: how many previews may exist at a time. Further ones wait.
        lifetime: how long a preview stays after its latest commit.
        quotas: of each preview; by default 2 CPUs, 4 GiB of memory, 20 GiB of volumes and images, and 20 containers.
        forks: whether requests from forks get previews. Whoever can open one then runs containers in the cluster.
        isolated: whether a preview's containers reach only each other. This needs the network between containers.
        files: in place of those of the stack.
        profiles: in place of those of the stack.
        variables: for the files. Previews get none of the stack's own.
        variables_secret: the name of a secret with more variables, in the form of a ``.env`` file. Forks do not get it.
    """

    domain: Annotated[str, Meta(min_length=1, max_length=253 - _LONGEST_LABEL - 1)]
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
        """Yield the errors that the types cannot catch, as pairs of field path and message."""
        if self.domain.startswith(WILDCARD):
            yield "domain", f"expected a domain without the wildcard, got {self.domain!r}"
        else:
            yield from unreadable("domain", valid_domain, self.domain)
        yield from duration_problems(self, ("lifetime",), positive=("lifetime",))
        yield from ((f"quotas.{name}", text) for name, text in self.quotas.problems())
        yield from variable_problems("variables", self.variables)


class PullRequest(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A pull request, as an event of the git server shows it.

    Attributes:
        branch: with the changes; `target` is the branch that they are for.
        commit: the hash of the head of `branch`.
        is_fork: whether it may come from somebody who cannot push to the repository.
        changed_at_s: Unix time by the git server's clock, in whole seconds. Deliveries have no other order.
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
    """The preview of a pull request, also before it starts and after it has ended.

    Attributes:
        id: its namespace, which is also the name of its stack, its pipeline and its tenant.
        stack: the stack that it is a copy of, and that stack's namespace.
        message: what it waits for, or why it has ended.
        has_namespace: whether it has taken the namespace, which was unused, and has not given it back yet. Only then
            are objects there deleted.
        since_s: when it got its latest commit, or when it ended (Unix time).
        retry_at_s: when to try again to empty the namespace, after a refusal (Unix time).
        replaced: the earlier commits of the events with the request's `changed_at_s`.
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
    """What the pipeline of a preview knows of it: the original stack, the request's number, and its own address."""

    stack: str
    number: int
    url: str


def name_preview(stack: str, number: int) -> str:
    """Return the id of a preview, such as ``shop-pr-7``. It is a valid name and a valid label of a domain."""
    suffix = f"-pr-{number}"
    return make_label(stack, _LONGEST_LABEL - len(suffix)) + suffix


def make_label(text: str, longest: int = _LONGEST_LABEL) -> str:
    """Return `text` as a label of a domain. If it has to change, a hash tells it from those of similar texts."""
    label = re.sub("[^a-z0-9]+", "-", text).strip("-")
    if label == text and len(label) <= longest:
        return label
    return f"{label[: longest - 9].rstrip('-')}-{hashlib.sha256(text.encode()).hexdigest()[:8]}".lstrip("-")
