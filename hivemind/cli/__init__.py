"""The command line. All commands except `daemon` and some of `admin` use the API.

commands/             the commands, one package per group of resources
compat/               translates the commands of Docker, Swarm, docker compose, kubectl and Nomad
connection/           the connection of a command to its cluster, and its namespace
inputs/               reads command input: files, passwords, times and selectors
output/               prints the results that need more than a table
specs/                turns flags and files into the specs of apps and jobs
templates/            commands and flags that many resource types share
waits/                waits for drains, reboots and upgrades
command_table.py      all commands and where they are
docker_names.py       explains the names that docker compose gives to a project's resources
exits.py              prints the errors of requests, and maps them to exit codes
generated_nouns.py    the resource types whose commands are generated from the API
help.py               ``hivemind help``: the help of commands, and the manual's pages
installed_version.py  the version of this program
lazy_commands.py      lazily imported commands
main.py               ``hivemind``, the root of all commands
synonyms.py           synonyms for commands, and suggestions by meaning
"""
