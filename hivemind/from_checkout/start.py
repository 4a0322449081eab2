"""The script that starts the process, with the packages beside it.

The isolated mode of Python finds installed packages only, and the daemon may run from another folder.
"""

import sys
from pathlib import Path

COMMAND = (sys.executable, "-I", "-u", "-X", "utf8", __file__)
INSPECT_COMMAND = (*COMMAND, "inspect")

if __name__ == "__main__":
    sys.path.insert(0, str(Path(__file__).parents[2]))
    if sys.argv[1:] == ["inspect"]:
        from hivemind.from_checkout.inspection import main
    else:
        from hivemind.from_checkout.main import main

    main()
