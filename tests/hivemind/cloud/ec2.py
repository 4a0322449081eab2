"""moto's EC2 with one image, that of Debian, and few types: those of moto take many seconds to load and to list."""

import json
import logging
import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

DEBIAN = "ami-0debaaaa12"
_IMAGE = {
    "ami_id": DEBIAN,
    "name": "debian-12-amd64-20261201-2313",
    "description": "Debian 12",
    "owner_id": "136693071363",
    "public": True,
    "virtualization_type": "hvm",
    "architecture": "x86_64",
    "state": "available",
    "platform": None,
    "image_type": "machine",
    "hypervisor": "xen",
    "root_device_name": "/dev/xvda",
    "root_device_type": "ebs",
    "sriov": "simple",
    "creation_date": "2026-12-01T00:00:00.000Z",
}


@contextmanager
def ec2(folder: Path) -> Iterator[str]:
    """The URL of its server."""
    images = folder / "images.json"
    images.write_text(json.dumps([_IMAGE]))
    # moto reads the file at its import, and looks for the variable later, too.
    os.environ["MOTO_AMIS_PATH"] = str(images)
    from moto.ec2.models.instance_types import InstanceTypeBackend
    from moto.server import ThreadedMotoServer

    InstanceTypeBackend.instance_types = [
        kind for kind in InstanceTypeBackend.instance_types if kind.name.startswith(("t3.", "t4g."))
    ]
    logging.getLogger("werkzeug").setLevel(logging.ERROR)
    server = ThreadedMotoServer(ip_address="127.0.0.1", port=0, verbose=False)
    server.start()
    host, port = server.get_host_and_port()
    try:
        yield f"http://{host}:{port}"
    finally:
        server.stop()
