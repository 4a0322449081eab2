"""Tests the commands and output of the guide "From a repository to a site" on a real host."""

import pytest

from tests.applications.repository_guide import is_excerpt, open_reader
from tests.hivemind.manual.followed import pages

pytestmark = pytest.mark.soak
(GUIDE,) = pages(["repository-to-site"])


@pytest.mark.parametrize(
    ("shown", "matches"),
    [
        ("a\nb  3f9c1b2e07\nc", True),
        ("a\n…", True),
        ("…\nb …\n…", True),
        ("a\nc", False),
        ("c\n…\na", False),
        ("a\n…\nd …", False),
        ("a …\nc", False),
    ],
)
def test_only_an_ellipsis_omits_output(shown, matches):
    assert is_excerpt(shown, "a\nb 9be01d7a44\nc\n") == matches


@pytest.mark.lab
@pytest.mark.btrfs
@pytest.mark.haproxy
@pytest.mark.timeout(1800)
def test_a_repository_becomes_a_site_that_survives_failed_deploys_and_a_rollback(tmp_path):
    with open_reader(tmp_path) as reader:
        reader.follow(GUIDE)
        reader.platform.wait_until_healthy()
