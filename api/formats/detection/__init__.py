"""Detects how to deploy a folder, and generates the files that it lacks. Git and folder deploys share this code.

formats.py                     detects whether a folder is a compose project, a chart, manifests, or an application to
                               build
development_setup_warnings.py  detects an application that the chosen format leaves out, or runs in development mode
compose_generation.py          generates the compose file of an application
recipe_choice.py               chooses how it is built; languages.py: the manifests that show its language
runtime_versions.py            the versions of Node, Python, PHP and Hugo, with their end of life
inspection.py                  what a deploy of a checkout would do, for the web UI's New stack page
project_folder.py              reads the application's files
recipe.py                      the result of a detector, and the parts that all Dockerfiles share
dockerfile_instructions.py     the instructions for commands, build secrets and system packages
source_variables.py            the variables that the source code reads, such as database URLs
procfile.py                    the processes in a Procfile
dockerfile.py                  the port and the arguments of an existing Dockerfile
static_site.py                 static sites
server_code.py                 the server-side files that a static site must not publish
nodejs_recipe.py               how a Node project is built and started
nodejs_install.py              a Node project's runtime version, package manager and dependency layer
nodejs_port.py                 the hard-coded port in a Node project's code
base_path.py                   handles a static site that is configured for a base path other than /
sveltekit.py                   the adapter that makes a SvelteKit project a Node server
workspaces.py                  the packages of a Node workspace
python_recipe.py               how a Python project is started
python_install.py              a Python project's runtime version, package manager and dependency layer
php_recipe.py                  how a PHP project is built
php_project.py                 a PHP project's document root, framework, version and extensions
php_frameworks.py              what Laravel and Symfony need
php_hidden_files.py            a PHP project's files that volumes and secrets hide
php_server.py                  the configuration of Apache and PHP
apache_https_module.py         the module with which Apache sees the proxy's TLS
hugo_recipe.py                 how a Hugo site is built
"""
