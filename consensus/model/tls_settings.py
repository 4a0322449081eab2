"""Whom the cluster trusts when it connects to other servers."""

from __future__ import annotations

from typing import Annotated

from msgspec import Meta, Struct

TRUSTED_CA = "tls.trusted_ca"


class TlsSettings(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Each field is a separate setting, whose description is for users."""

    trusted_ca: Annotated[
        str,
        Meta(
            max_length=65_536,
            description="certificates of private CAs, in PEM, that all nodes trust besides those of their system",
            extra_json_schema={"expected": "certificates in PEM"},
        ),
    ] = ""
