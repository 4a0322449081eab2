"""Runs `hivemind …` with another wall clock: `python tests/stored/at_time.py TIME …`.

The clock starts at TIME (seconds of Unix time), and then runs normally.
"""

import runpy
import sys
import time

if __name__ == "__main__":
    now_s = time.time
    offset_s = now_s() - float(sys.argv.pop(1))
    time.time = lambda: now_s() - offset_s
    runpy.run_module("hivemind", run_name="__main__", alter_sys=True)
