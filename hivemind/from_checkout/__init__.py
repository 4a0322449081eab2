"""The process in which a node deploys or inspects a git checkout. Anyone who can push controls its input.

start.py        the script that the daemon runs
main.py         reads the request, and turns errors into the reason of the run
formats.py      finds the files, and deploys them as a compose project, as manifests or as a chart
inspection.py   only describes the files, with limits on CPU time and memory
paths.py        refuses paths that escape the checkout
confinement.py  sandboxes the process from other files, programs and servers
"""
