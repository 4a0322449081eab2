"""A daemon that applies one command differently: `python -m tests.support.diverging_daemon daemon …`.

It simulates any cause of a diverging replica, such as code that depends on the clock, a mixed version, or bad memory.
"""

from __future__ import annotations

from typing import Any

from consensus import apply
from consensus.apply.draft import Draft
from consensus.commands import DeployApp
from consensus.outcomes import AnyOutcome
from hivemind.cli.main import main

DIVERGING_APP = "odd"
_deploy = apply._APPLY[DeployApp]


def _deploy_differently(draft: Draft, command: Any) -> AnyOutcome:
    outcome = _deploy(draft, command)
    app = draft.state.apps.get(DIVERGING_APP)
    if command.spec.name == DIVERGING_APP and app is not None:
        draft.put_app(type(app)(**{name: getattr(app, name) for name in app.__struct_fields__} | {"generation": 7}))
    return outcome


if __name__ == "__main__":
    apply._APPLY[DeployApp] = _deploy_differently
    main()
