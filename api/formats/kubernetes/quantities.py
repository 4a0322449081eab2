"""Parses Kubernetes quantities, such as ``100m`` of CPU or ``128Mi`` of memory.

Unlike in Hivemind's own sizes, ``1G`` is 10⁹ bytes.

https://kubernetes.io/docs/reference/kubernetes-api/common-definitions/quantity/
"""

import re
from decimal import Decimal

_FORM = re.compile(r"([+-]?[0-9]+(?:\.[0-9]*)?|\.[0-9]+)(?:([eE][+-]?[0-9]+)|([numkMGTPE]|[KMGTPE]i)?)")
_FACTORS = {
    "n": Decimal("1e-9"),
    "u": Decimal("1e-6"),
    "m": Decimal("1e-3"),
    "k": Decimal(10**3),
    **{letter: Decimal(1000**power) for power, letter in enumerate("MGTPE", start=2)},
    **{f"{letter}i": Decimal(1024**power) for power, letter in enumerate("KMGTPE", start=1)},
}


def parse_quantity(text: str | float) -> float:
    """Parse a quantity. Raises ValueError."""
    match = _FORM.fullmatch(str(text).strip())
    if match is None:
        raise ValueError(f"expected a quantity such as 100m, 0.5 or 128Mi, got {text!r}")
    return float(Decimal(match[1] + (match[2] or "")) * _FACTORS.get(match[3], Decimal(1)))
