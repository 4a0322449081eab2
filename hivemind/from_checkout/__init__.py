"""The process in which a node deploys a stack from a git checkout. Anyone who can push controls its input.

start.py        the script that the daemon runs
main.py         reads the request, and turns errors into the reason of the run
formats.py      finds the files, and deploys them as a compose project, as manifests or as a chart
paths.py        refuses paths that escape the checkout
confinement.py  sandboxes the process from other files, programs and servers
"""
