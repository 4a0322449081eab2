"""Detects how to deploy a folder, and generates the files that it lacks. Git and folder deploys share this code.

formats.py        compose project, chart, manifests, or an application to build
method_choice.py  the build method of a pipeline run; stored_method.py: the one that its stack was deployed with
candidates.py     an application that the chosen format leaves out, or runs for development
generation.py     the compose file of an application
inspection.py     what a deploy of a checkout would do, for the New stack page
description.py    its input and result
folder.py         reads the application's files
recipe.py         the result of a detector, and the parts that all Dockerfiles share
steps.py          the instructions for commands, build secrets and system packages
database_use.py   the database URLs that the source code reads
procfile.py       the processes in a Procfile
dockerfile.py     the port and the arguments of an existing Dockerfile
static.py         static sites
server_code.py    the files that they must not publish
node.py           how a Node project is built and started
node_install.py   its Node version, package manager and dependency layer
node_port.py      the fixed port in its code
base_path.py      a site that is configured for a path below the root
sveltekit.py      the adapter that makes a SvelteKit project a Node server
workspaces.py     the packages of its workspace
python.py         how a Python project is started
python_install.py its Python version, package manager and dependency layer
"""
