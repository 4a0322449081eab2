"""The script that starts the Git deploy worker, after adding Hivemind's own packages to the import path.

Python's isolated mode finds only installed packages, but the daemon may be running from another folder.
"""

import sys
from pathlib import Path

COMMAND = (sys.executable, "-I", "-u", "-X", "utf8", __file__)
INSPECT_COMMAND = (*COMMAND, "inspect")

if __name__ == "__main__":
    sys.path.insert(0, str(Path(__file__).parents[2]))
    if sys.argv[1:] == ["inspect"]:
        from hivemind.git_deploy_worker.inspection import main
    else:
        from hivemind.git_deploy_worker.main import main

    main()
