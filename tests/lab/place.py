"""The names, addresses and directory of a lab, by which several labs on one machine are kept apart."""

import os
import secrets
import tempfile
from dataclasses import dataclass
from pathlib import Path


@dataclass(frozen=True)
class Place:
    """
    Attributes:
        prefix: begins the names of the lab's network namespaces and cgroups.
        network: the first three numbers of the hosts' addresses.
        root: the directory of the hosts' disks, which is removed with the lab.
    """

    prefix: str = "lab"
    network: str = "10.99.0"
    root: Path = Path("/tmp/hivemind-lab")

    @property
    def switch(self) -> str:
        return f"{self.prefix}sw"

    @property
    def gateway(self) -> str:
        """The switch's own address. Nothing listens there, so DNS queries to it fail at once instead of timing out."""
        return f"{self.network}.1"

    @property
    def observer(self) -> str:
        """This machine's address on the switch, from which tests connect to the hosts."""
        return f"{self.network}.254"

    def environment(self) -> dict[str, str]:
        """The variables by which the command `lab` finds this place."""
        return {"LAB_PREFIX": self.prefix, "LAB_NET": self.network, "LAB_ROOT": str(self.root)}


def place_from_environment() -> Place:
    """The place given by LAB_PREFIX, LAB_NET and LAB_ROOT, each of which has a default."""
    default = Place()
    return Place(
        prefix=os.environ.get("LAB_PREFIX", default.prefix),
        network=os.environ.get("LAB_NET", default.network),
        root=Path(os.environ.get("LAB_ROOT", default.root)),
    )


def fresh_place(inside: str | None = None) -> Place:
    """A place with random names, for a lab that a test starts.

    `inside`: the first two numbers of the hosts' addresses, such as 10.244; random by default.
    """
    name = secrets.token_hex(2)
    return Place(
        prefix=f"lab{name}",
        network=f"{inside or f'10.{100 + secrets.randbelow(100)}'}.{secrets.randbelow(255)}",
        root=Path(tempfile.gettempdir(), f"hivemind-lab-{name}"),
    )
