"""Reads and formats the names in a node's X.509 certificate.

The subject's O is the cluster id and its CN is the node id. A URI in the subject alternative name (SAN) repeats both.
"""

import re

import msgspec
from cryptography import x509
from cryptography.x509.oid import NameOID

from runtime.peers.errors import CertificateInvalid

_NODE_ID = re.compile(r"[a-z0-9][a-z0-9.-]{0,62}")


class CertificateName(msgspec.Struct, frozen=True):
    """The cluster and the node that a certificate was issued for."""

    cluster_id: str
    node_id: str


def is_node_id(text: str) -> bool:
    """Whether `text` is a node id: `[a-z0-9][a-z0-9.-]{0,62}`."""
    return _NODE_ID.fullmatch(text) is not None


def node_uri(name: CertificateName) -> str:
    """Return the URI subject alternative name (SAN) of a node's certificate."""
    return f"hivemind://{name.cluster_id}/{name.node_id}"


def certificate_name(certificate: x509.Certificate) -> CertificateName:
    """Read the names of a node's certificate.

    Raises:
        CertificateInvalid: a name is missing, or subject and SAN disagree.
    """
    name = CertificateName(
        cluster_id=_read_single_attribute(certificate, NameOID.ORGANIZATION_NAME, "O"),
        node_id=_read_single_attribute(certificate, NameOID.COMMON_NAME, "CN"),
    )
    try:
        san = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    except (x509.ExtensionNotFound, ValueError) as error:
        raise CertificateInvalid("the certificate has no usable subject alternative name") from error
    if san.get_values_for_type(x509.UniformResourceIdentifier) != [node_uri(name)]:
        raise CertificateInvalid(f"the certificate's SAN is not {node_uri(name)}")
    return name


def _read_single_attribute(certificate: x509.Certificate, oid: x509.ObjectIdentifier, label: str) -> str:
    try:
        values = [attribute.value for attribute in certificate.subject.get_attributes_for_oid(oid)]
    except ValueError as error:
        raise CertificateInvalid("the certificate's subject cannot be read") from error
    if len(values) != 1 or not isinstance(values[0], str):
        raise CertificateInvalid(f"the certificate has {len(values)} values for {label}, expected one")
    return values[0]
