"""The engine that deploys compose projects, Kubernetes manifests and Helm releases, each as one change.

changes.py    the operations that turn the stack that the cluster has into the wanted one
checkpoints.py  what a deploy of a stack replaces; restoring.py: plans the rollback to that
ciphertext.py finds values that SOPS has encrypted
decrypted.py  the values that a client has decrypted, which a deploy treats as secret variables
deploying.py  plans what a stack or manifests ask for; execution.py: commits a plan as one change
deploy_rows.py  the rows that record the deploys of stacks
digests.py    chooses the image digests of a deploy
endpoints.py  adapts the names of services to clusters that cannot give them stable addresses
free_ports.py chooses the ports of the nodes that a file leaves open
fields.py     the fields that a plan changes, for people to read
moves.py      the domains and ports that move from one app to another
notes.py      what a file asks for and Hivemind does otherwise
older_mounts.py  the mounts in a cluster with nodes of an older version
outdated_jobs.py  warnings about separate jobs that keep an image which a deploy replaces
clones.py       what a clone of a stack may have
previews.py   what the preview of a pull request gets of its files
secret_rows.py the secrets in which stacks and releases keep their own data
stack_jobs.py what stopping and starting a stack does with its scheduled jobs
stages.py     what a deploy leaves until its new services are healthy
submission.py commits the first changes of a stack's deploy together with its row
substitutions.py  keeps the values of secret variables out of specs
takeovers.py  warnings about apps and jobs that leave their stack or Helm release
volume_policies.py  the copies and the failover that a file asks for its volumes
unresolved.py refuses files with secret references for which their namespace has no value
wanted.py     the objects that a stack or manifests ask for
"""
