"""The command-line interface. All commands use the API, except `daemon` and some `admin` commands.

commands/              the commands, one package per group of resources
compat/                translates the commands of Docker, Swarm, docker compose, kubectl and Nomad
connection/            connects a command to its cluster, and selects its namespace
inputs/                reads command input: files, passwords, times and selectors
output/                prints results that need more than a table
specs/                 builds the specs of apps and jobs from flags and files
templates/             commands and flags that many resource types share
waits/                 waits for drains, reboots and upgrades
command_table.py       the registry of all commands and their modules
compose_name_hints.py  hints for users who type docker compose's prefixed resource names
older_node_hints.py    explains that a node is too old for an option or command
error_handling.py      prints request errors, and maps them to exit codes
generated_nouns.py     the resource types whose commands are generated from the API
help.py                ``hivemind help``: command help and manual pages
installed_version.py   reads the installed version of Hivemind
lazy_commands.py       imports the modules of commands on demand
main.py                the root ``hivemind`` command
synonyms.py            resolves command synonyms, and suggests equivalent commands
"""
