"""Tests that each application works after its install, an update and a reboot, and keeps every acknowledged write."""

import pytest

from tests.applications.gitea import Gitea
from tests.applications.guestbook import Guestbook
from tests.applications.miniflux import Miniflux
from tests.applications.ntfy import Ntfy
from tests.applications.platforms import Compose, Hivemind, open_platform
from tests.applications.wordpress import WordPress

pytestmark = [pytest.mark.lab, pytest.mark.btrfs, pytest.mark.haproxy, pytest.mark.timeout(1800)]

PLATFORMS = {"one-node": (Hivemind, 1), "three-nodes": (Hivemind, 3), "compose": (Compose, 1)}
IN_CI = {(Ntfy, "one-node")}
"""CI also runs Miniflux, in test_disaster_recovery.py."""
CASES = [
    pytest.param(kind, *platform, id=f"{kind.name}-{name}", marks=() if (kind, name) in IN_CI else pytest.mark.soak)
    for kind in (Miniflux, Ntfy, Gitea, WordPress, Guestbook)
    for name, platform in PLATFORMS.items()
]


def use_at_every_host(platform, application, release):
    platform.wait_until_healthy()
    assert platform.list_running_releases() == {release}
    for host in platform.lab.hosts:
        application.visitor.address = host.address
        application.wait_until_served()
        application.run_journey()
    application.check_data()


@pytest.mark.parametrize(("kind", "platform_kind", "hosts"), CASES)
@pytest.mark.guarantee
def test_the_user_journey_succeeds(kind, platform_kind, hosts, tmp_path):
    with open_platform(platform_kind, tmp_path, hosts) as platform:
        application = platform.install(kind)
        application.set_up()
        use_at_every_host(platform, application, release=1)

        platform.publish(application, 2)
        with application.keep_writing(pause_s=0.3) as failures:
            platform.update(application)
        print(f"writes that failed during the update: {len(failures)}")
        assert platform_kind is Compose or not failures
        use_at_every_host(platform, application, release=2)

        # A reboot must not upgrade the application.
        platform.publish(application, 3)
        with application.keep_writing():
            platform.reboot()
        use_at_every_host(platform, application, release=2)
        print(f"acknowledged writes, all intact: {len(application.acknowledged)}")
