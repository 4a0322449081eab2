"""A daemon whose upgrade is never confirmed: `python -m tests.support.trial_daemon daemon …`.

It takes frequent snapshots, so that it writes all kinds of files during its trial.
"""

import runpy

from hivemind.installation import trial

if __name__ == "__main__":
    trial.is_on_trial = lambda home: True
    runpy.run_module("tests.support.small_log_daemon", run_name="__main__")
