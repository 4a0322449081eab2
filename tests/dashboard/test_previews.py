"""Tests previews of pull requests in the dashboard."""

import pytest
from playwright.sync_api import expect

from tests.api.test_previews import make_github_event
from tests.dashboard.conftest import MARKUP
from tests.dashboard.test_resources import submit_dialog

pytestmark = pytest.mark.browser


@pytest.fixture
def send_event(cluster):
    with cluster.client(1) as client:
        source = {"repository_url": "https://git.invalid/ann/site", "stack_config": {}}
        client.post("/api/cicd/pipelines", json={"name": "site", "namespace": "site", **source}).raise_for_status()
        hook = client.post("/api/cicd/pipelines/site/webhook?namespace=site").json()["data"]
        headers = {"X-Gitlab-Token": hook["secret"]}
        yield lambda event: client.post(hook["path"], json=event, headers=headers).raise_for_status()
        client.delete("/api/cicd/pipelines/site?namespace=site").raise_for_status()


def test_previews_are_turned_on_shown_and_ended(open_page, send_event):
    page = open_page("stacks/site/previews")
    expect(page.get_by_text("Previews are off.")).to_be_visible()
    submit_dialog(page, "Turn on", {"Domain": "preview.test"})
    expect(page.get_by_text("No previews yet.")).to_be_visible()

    send_event(make_github_event(title=MARKUP, updated_at="2999-01-01T00:00:00Z"))
    row = page.get_by_role("row", name="#7")
    expect(row).to_contain_text(MARKUP)
    expect(row).to_contain_text("needs the network between containers")
    submit_dialog(page, "End", {})
    expect(row).to_contain_text("a user has ended it")
    submit_dialog(page, "Turn off", {})
    expect(page.get_by_role("button", name="Turn on")).to_be_visible()
