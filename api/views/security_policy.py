"""API views of security policies, which restrict the images that may run."""

from typing import Literal

from msgspec import Struct

from api.views.struct_fields import extract_struct_fields
from consensus.model.security_policy import SecurityPolicy, VulnerabilityException


class SecurityPolicyItem(Struct, frozen=True, kw_only=True):
    """A security policy for images. With `enforce`, it rejects images that violate it; otherwise it only warns."""

    id: str
    name: str
    description: str
    max_severity: str
    block_on_severity: str
    allowed_registries: list[str]
    ignore_unfixed: bool
    unscanned: Literal["allow", "block"]
    exceptions: list[VulnerabilityException]
    namespaces: list[str]
    enforce: bool


def make_security_policy_item(policy: SecurityPolicy) -> SecurityPolicyItem:
    blocked_from = policy.min_blocked_severity
    words = {
        "max_severity": policy.max_allowed_severity.display_name,
        "block_on_severity": "None" if blocked_from is None else blocked_from.display_name,
    }
    return SecurityPolicyItem(**{**extract_struct_fields(SecurityPolicyItem, policy), **words})
