"""The routes, fields, OpenAPI names, commands, flags, settings and Go declarations of each release still exist."""

import pytest

from tests.stored import FULLY_RECORDED
from tests.stored.public_names import INTERFACES, read_names


@pytest.mark.slow
@pytest.mark.parametrize("interface", INTERFACES)
def test_no_public_name_of_a_release_is_lost(interface: str) -> None:
    released = {name for release in FULLY_RECORDED for name in read_names(release, interface)}
    assert len(released) > 100
    assert sorted(released - set(INTERFACES[interface]())) == []
