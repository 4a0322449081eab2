"""The `tls.*` cluster settings: the private CAs that nodes trust when they connect to external servers."""

from typing import Annotated

from msgspec import Meta, Struct

TRUSTED_CA = "tls.trusted_ca"


class TlsSettings(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """TLS settings. Each field is a separate setting with a user-facing description."""

    trusted_ca: Annotated[
        str,
        Meta(
            max_length=65_536,
            description="certificates of private CAs, in PEM, that all nodes trust besides those of their system",
            extra_json_schema={"expected": "certificates in PEM"},
        ),
    ] = ""
