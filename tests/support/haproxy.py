"""Whether this machine can run tests with HAProxy."""

import os

from runtime.proxy.haproxy import ProxyMissing, find_haproxy_binary


def why_no_haproxy() -> str | None:
    """The reason why tests marked `haproxy` cannot run here; None if they can."""
    if os.geteuid() != 0:
        return "the ports 80 and 443 need root"
    try:
        find_haproxy_binary()
    except ProxyMissing:
        return "no haproxy (scripts/test --full installs it where it can)"
    return None
