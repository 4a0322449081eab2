"""The process in which a node deploys a stack from a checkout of its repository. Whoever can push chooses its input.

start.py        the script that the daemon runs
main.py         reads the request, and turns errors into the reason of the run
formats.py      finds the files, and deploys them as a compose project, as manifests or as a chart
paths.py        refuses the paths of these files that lead out of the checkout
confinement.py  keeps the process from other files, programs and servers, whatever its code asks for
"""
