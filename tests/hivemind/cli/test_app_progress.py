"""Tests when the wait for an app's replicas gives up."""

from unittest.mock import AsyncMock, Mock

import pytest

from hivemind.progress.app_progress import _check_replicas, _CrashLoopDetector


@pytest.mark.parametrize(("replicas", "is_final"), [(1, True), (0, False)])
async def test_a_failed_container_fails_a_start_but_not_a_stop(replicas, is_final):
    container = {"id": "migrate.1", "status": "failed", "message": "exited with code 1", "restart_count": 0}
    app = {
        "status": "failed",
        "replicas": replicas,
        "containers": [container],
        "restart": {"policy": "no", "max_attempts": 0},
    }
    client = Mock(get=AsyncMock(return_value=app))
    result = await _check_replicas(client, "migrate", Mock(), _CrashLoopDetector(), is_deploy=False)
    assert (result.problem is not None, result.is_final) == (True, is_final)
