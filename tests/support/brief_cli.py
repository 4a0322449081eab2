"""The command line, which only looks for a moment whether new containers keep running.

python -m tests.support.brief_cli run …
"""

from hivemind.cli.main import main
from hivemind.progress import app_progress

if __name__ == "__main__":
    app_progress._MIN_UPTIME_S = 0.2
    main()
