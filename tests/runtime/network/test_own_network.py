"""Tests that the `own_network` fixture also applies to worker threads, from which trio starts programs."""

import os

import pytest
import trio


def read_namespace():
    return os.readlink("/proc/thread-self/ns/net")


@pytest.mark.lab
@pytest.mark.parametrize("turn", ["before", "inside", "after"])
def test_worker_threads_are_in_the_network_of_their_test(request, turn):
    if turn == "inside":
        request.getfixturevalue("own_network")
    assert trio.run(trio.to_thread.run_sync, read_namespace) == read_namespace()
