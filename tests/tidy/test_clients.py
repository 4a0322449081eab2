"""The generated files of the clients follow the API's route table."""

from typing import Any

import pytest
from msgspec import Struct

from api.catalog import all_routes
from api.http.responses import Message
from api.resources.listing import ListEndpointSpec
from api.resources.route import Route
from consensus.authorization.access import Access
from scripts.clients import COMMAND, generated, outdated
from scripts.clients.go_operations import go_operation_files
from scripts.clients.python_operations import python_operation_files


@pytest.mark.slow
def test_the_generated_files_are_current() -> None:
    assert not outdated(generated()), f"run `{COMMAND}`"


def test_each_operation_is_described() -> None:
    """The docstring of a handler is the text of the OpenAPI document, and of the clients' methods."""
    assert not [route.name for route in all_routes() if not route.handler.__doc__], "give their handlers docstrings"


class QuotaItem(Struct, frozen=True):
    """A quota."""

    name: str
    cpu: float
    used_by: list[str]


class QuotaBody(Struct, frozen=True):
    """A new quota."""

    name: str
    cpu: float = 0.0
    memory: str | int = 0


def _route(method: str, path: str, name: str, **more: Any) -> Route[Any]:
    async def handler(call: Any) -> Any:
        """Do something."""

    handler.__name__, handler.__module__ = name, "api.routes.quotas"
    return Route(method=method, path=path, access=Access.VIEW, permission="cluster:read", handler=handler, **more)


def test_a_new_noun_gets_its_methods() -> None:
    """No name or parameter of theirs is written by hand."""
    routes = [
        _route("GET", "/quotas", "list_quotas", listing=ListEndpointSpec("quotas", QuotaItem)),
        _route("GET", "/quotas/{quota_name}", "get_quota", answer=QuotaItem),
        _route("POST", "/quotas", "create", body=QuotaBody, answer=Message),
        _route("PUT", "/quotas/{quota_name}", "update", body=QuotaBody, answer=Message),
        _route("POST", "/quotas/{quota_name}/reset", "reset", answer=Message),
    ]
    go, python = go_operation_files(routes)["quotas.go"], python_operation_files(routes)["quotas.py"]
    for signature in (
        "Quotas(ctx context.Context, query Query) (*Page[types.Quota], error)",
        "Quota(ctx context.Context, name string) (*types.Quota, error)",
        "CreateQuota(ctx context.Context, quota *types.Quota) (*types.Done, error)",
        "UpdateQuota(ctx context.Context, quota *types.Quota) (*types.Done, error)",
        "ResetQuota(ctx context.Context, name string) (*types.Done, error)",
    ):
        assert f"func (c *Client) {signature}" in go
    body = "name: str, *, cpu: float | None = None, memory: str | int | None = None"
    for signature in (
        "quotas(self, **query: Scalar) -> Page[models.Quota]",
        "quota(self, name: str) -> models.Quota",
        f"create_quota(self, {body}) -> models.Done",
        f"update_quota(self, {body}) -> models.Done",
        "reset_quota(self, name: str) -> models.Done",
    ):
        assert f"async def {signature}" in python
