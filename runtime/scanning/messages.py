"""The request and report types of image vulnerability scans."""

from msgspec import Struct

from consensus.model.image_scan import ImageScan, PackageVulnerability


class ScanReport(Struct, frozen=True, kw_only=True):
    """The full result of a scan, as returned by the scanning node.

    `warnings` lists reasons why the result may be incomplete.
    """

    scan: ImageScan
    vulnerabilities: list[PackageVulnerability]
    warnings: list[str]


class ScanRequest(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """Asks a node to scan an image.

    Attributes:
        image: the image name, with the digest if known.
        namespace: the namespace whose registry credentials are used.
        confirmed: whether the registry has already resolved this digest for the namespace, so access need not be
            checked again.
        source: the node to fetch the image from, if the scanning node cannot get it elsewhere. `image_id` is the
            image's ID there.
    """

    image: str
    namespace: str
    confirmed: bool = False
    source: str = ""
    image_id: str = ""
