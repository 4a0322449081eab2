"""The sandboxed worker process in which a node deploys or inspects a Git checkout.

Its input is untrusted, because anyone who can push to the repository controls it.

start.py                 the script that the daemon runs
main.py                  reads the request, and reports errors as the run's failure reason
deploy_by_format.py      finds the files, and deploys them as a compose project, as manifests or as a Helm chart
inspection.py            describes the files without deploying them, under CPU and memory limits
checkout_confinement.py  rejects paths that escape the checkout
sandbox.py               blocks the process's access to other files, programs and servers
"""
