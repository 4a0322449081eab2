"""Executes the pipeline runs that the leader assigns to this node.

runner      follows the replicated state: starts and cancels runs
execution   one attempt to execute a run
commands    runs the steps with commands
step_secrets   their variables and files with secrets
caches      directories that stay between runs
deploying   starts the deployment
stack_process   runs the process that deploys a stack
deploy_request  the input of that process
progress    the step, the log and the reports of an attempt
tools       what the runs of a node share
poller      polls for new commits
checkout    gets a commit of a git repository
deploy_keys   logs in to SSH servers, and checks their host keys
git_urls    pure: the addresses of repositories, submodules and LFS servers
lfs         gets the files that a checkout has in Git LFS
workspace   packs the files of a run, for containers and for the builder
junit       pure: reads test reports
logs        keeps the logs of the runs on this node's disk
notifier    notifies other servers when runs start and end
notice      pure: these requests
poster      sends them
"""
