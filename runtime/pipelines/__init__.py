"""Executes the CI/CD pipeline runs that the leader assigns to this node.

runner                   starts and cancels runs according to the replicated state
execution                one attempt to execute a run
command_steps            runs the steps that have commands
step_secrets             the secret variables and files of those steps
caches                   directories that persist between runs
deploy_step              starts the deployment
stack_deploy_process     runs the child process that deploys a stack
deploy_process_protocol  the input and output protocol of that process
progress                 the current step, the log and the progress reports of an attempt
deps                     the dependencies shared by all runs on a node
poller                   polls repositories for new commits
checkout                 checks out a commit of a git repository
deploy_keys              authenticates to SSH servers, and checks their host keys
git_urls                 parses and derives the URLs of repositories, submodules and LFS servers (no I/O)
lfs                      downloads a checkout's files from Git LFS
workspace_archives       packs the files of a run, for containers and for the builder
junit                    parses JUnit test reports (no I/O)
logs                     stores the logs of runs on this node's disk
notifier                 notifies external servers when runs start and end
notification_requests    builds the HTTP requests of those notifications (no I/O)
notification_sender      sends those requests
"""
