"""The node's side of git stacks: inspecting a repository, and deploying a commit.

repository_inspection.py  inspects Git repositories for the API
stack_deploys.py          runs the `deploy` step of Git pipelines that deploy a whole stack
"""
