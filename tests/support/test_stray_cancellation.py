"""A test that a stray cancellation ends does not pass."""

import pytest
import trio


@pytest.mark.xfail(raises=ExceptionGroup, strict=True, reason="shows that the plugin fails such a test")
async def test_a_cancellation_that_escapes_its_scope_fails_the_test() -> None:
    with trio.CancelScope() as scope:
        scope.cancel()
        try:
            await trio.lowlevel.checkpoint()
        except trio.Cancelled as error:
            stray = error
    raise stray
