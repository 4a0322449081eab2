"""Security policies, which restrict images by their vulnerabilities and their registry."""

import re
from collections.abc import Iterator
from typing import Annotated, Literal

from msgspec import Meta, Struct, field

from consensus.encoding.timestamp import parse_deadline
from consensus.model.image_scan import LOCAL, Severity, SeverityWord
from consensus.model.namespace import Name

DEFAULT = "default"
_HOST = re.compile(r"[A-Za-z0-9]([A-Za-z0-9.-]*[A-Za-z0-9])?(:[0-9]{1,5})?|\[[0-9A-Fa-f:]+\](:[0-9]{1,5})?")


class VulnerabilityException(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, omit_defaults=True):
    """A vulnerability that a policy accepts.

    Attributes:
        id: the vulnerability's id, such as ``CVE-2023-45853``; case-insensitive.
        expires: the last day on which the exception applies, or an exact time. By default the exception never expires.
    """

    id: Annotated[str, Meta(min_length=1, max_length=100)]
    reason: Annotated[str, Meta(min_length=1, max_length=1000)]
    expires: str | None = None

    def holds(self, now_s: float) -> bool:
        end_s = self.expires_at_s
        return end_s is None or now_s < end_s

    @property
    def expires_at_s(self) -> float | None:
        """The expiry as Unix time, or None. Raises ValueError if `expires` is invalid."""
        return None if self.expires is None else parse_deadline(self.expires)


class SecurityPolicy(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, omit_defaults=True):
    """A policy that restricts which images may run in a namespace.

    Attributes:
        name: a display name.
        max_severity: images with more severe vulnerabilities are not compliant.
        block_on_severity: images with vulnerabilities of this severity or higher are refused; with ``none``, no image
            is refused for its vulnerabilities.
        allowed_registries: the allowed registry hosts; ``local`` means images built on a node. Empty allows all.
        ignore_unfixed: whether vulnerabilities without a fixed version are ignored.
        unscanned: whether to allow images that no node could scan, or that were scanned without the Java database they
            need.
        exceptions: vulnerabilities that are accepted.
        namespaces: the namespaces to which the policy applies; empty means all. The policy `default` applies only where
            no other policy does.
        enforce: whether violating images are refused. Otherwise the policy only warns.
    """

    id: Name
    name: Annotated[str, Meta(max_length=200)] = ""
    description: str = ""
    max_severity: SeverityWord = "Medium"
    block_on_severity: Annotated[str, Meta(pattern=r"(?i)^(none|unknown|low|medium|high|critical)$")] = "High"
    allowed_registries: list[str] = field(default_factory=list)
    ignore_unfixed: bool = False
    unscanned: Literal["allow", "block"] = "block"
    exceptions: list[VulnerabilityException] = field(default_factory=list)
    namespaces: list[Name] = field(default_factory=list)
    enforce: bool = True

    @property
    def max_allowed_severity(self) -> Severity:
        return Severity.of(self.max_severity)

    @property
    def min_blocked_severity(self) -> Severity | None:
        return None if self.block_on_severity.lower() == "none" else Severity.of(self.block_on_severity)

    def problems(self) -> Iterator[tuple[str, str]]:
        """Yield (field path, message) for each validation error that the type annotations cannot catch."""
        blocked = self.min_blocked_severity
        if blocked is not None and blocked <= self.max_allowed_severity:
            yield (
                "block_on_severity",
                "expected none or a severity above max_severity"
                f" ({self.max_allowed_severity.display_name}), got {blocked.display_name}",
            )
        for i, host in enumerate(self.allowed_registries):
            if not _HOST.fullmatch(host):
                yield (
                    f"allowed_registries[{i}]",
                    f"expected the host of a registry, such as ghcr.io, or {LOCAL}, got {host!r}",
                )
        for i, exception in enumerate(self.exceptions):
            try:
                _ = exception.expires_at_s
            except ValueError, OverflowError:
                expected = "expected a day such as 2027-06-30, or a time such as 2027-06-30T12:00:00Z"
                yield f"exceptions[{i}].expires", f"{expected}, got {exception.expires!r}"


BUILT_IN = SecurityPolicy(
    id=DEFAULT,
    name="Default Security Policy",
    description="Default security policy for all containers",
    unscanned="allow",
    enforce=False,
)
"""The built-in policy, which applies until a user replaces `default`."""
