"""Tests that the client models decode every response that the server's types allow."""

import pytest

from api.catalog import all_routes
from hivemind.client import UnexpectedAnswer, models
from hivemind.client.answers import typed
from scripts.clients.names import PYTHON, name_of
from scripts.clients.operations import python_operations
from tests.support.sample_values import list_samples


@pytest.mark.slow
def test_each_method_decodes_each_possible_response():
    faults = set()
    for operation in python_operations(all_routes()):
        route = operation.route
        kind = route.listing.item if route.listing else route.answer
        for sample in list_samples(kind):
            try:
                typed(sample, getattr(models, name_of(kind, PYTHON)))
            except UnexpectedAnswer as error:
                faults.add(f"{operation.name}: {error}")
    assert not faults, "\n".join(sorted(faults))
