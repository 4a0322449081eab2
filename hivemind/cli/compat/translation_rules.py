"""Translates commands of Docker, Swarm, kubectl and Nomad to Hivemind commands, using pattern rules.

Each rule maps a pattern of typed words either to the equivalent Hivemind command, or to a hint about what to use
instead. The pattern syntax is:

    pull                  a literal word
    swarm|docker          one of several words
    {app}                 any word that is not a flag
    [worker]              an optional word or flag, which is dropped
    --image={image}       a flag at any position, with its value
    {container}={image}   a word with both parts
    ...                   all remaining words, in order. In the Hivemind command, `--...` stands for those after --
"""

import re
from collections.abc import Mapping, Sequence
from itertools import takewhile
from typing import NamedTuple

_KUBECTL_KINDS = re.compile(
    r"(?:pods?|po|deploy(?:ments?)?|svc|services?|sts|statefulsets?|ds|daemonsets?)(?:\.apps)?"
    r"|(?:jobs?|cronjobs?|cj)(?:\.batch)?"
)
"""The resource kinds that kubectl puts before a name, as in ``deploy/web`` or ``deploy web``."""
_PLACEHOLDER = re.compile(r"\{(\w+)\}")

TRANSLATIONS = {
    # Docker
    "info": "status",
    "system info": "status",
    "audit ls ...": "audit ...",
    "events ls ...": "events ...",
    "system df ...": "image ls ...",
    "system events ...": "events ...",
    "build ...": "image build ...",
    "builder build ...": "image build ...",
    "buildx build ...": "image build ...",
    "pull ...": "image pull ...",
    "push ...": "image push ...",
    "rmi [-f] [--force] ...": "image rm ...",
    "port|ports ...": "app ports ...",
    "health": "status",
    "cluster health": "status",
    "env {app}": "inspect {app} --format {{.env}}",
    "redeploy {app}": "restart {app}",
    "releases {app}": "app history {app}",
    "update ...": "app update ...",
    "history {app}": "app history {app}",
    "container inspect -f|--format={template} ...": "inspect --type container --format {template} ...",
    "node inspect -f|--format={template} ...": "inspect --type node --format {template} ...",
    "service inspect -f|--format={template} ...": "inspect --type service --format {template} ...",
    "volume inspect -f|--format={template} ...": "inspect --type volume --format {template} ...",
    "container ps ...": "container ls ...",
    "container cp ...": "cp ...",
    "container port ...": "app ports ...",
    "container restart ...": "restart ...",
    "container rm ...": "rm ...",
    "container run ...": "run ...",
    "container start ...": "start ...",
    "container stop ...": "stop ...",
    "container top ...": "stats ...",
    "image inspect {image} ...": "image ls --filter image={image}* -o yaml ...",
    "image prune [-a] [-f] [-af] [--all] [--force]": "image prune",
    "images {image} ...": "image ls --filter image={image}* ...",
    "volume create --name={volume} ...": "volume create {volume} ...",
    # Swarm
    "swarm join-token --rotate [worker] [manager] [-q] [--quiet]": "cluster token rotate",
    "swarm join-token [worker] [manager] [-q] [--quiet]": "cluster token",
    "swarm leave [--force] [-f]": "leave",
    "node ps {node} ...": "container ls --node {node} ...",
    "node ps": "container ls",
    "node update --availability=drain {node}": "node drain {node}",
    "node update --availability=pause {node}": "node maintenance {node}",
    "node update --availability=active {node}": "node activate {node}",
    "node update --label-add={label} {node}": "node label {node} {label}",
    "node update --label-rm={label} {node}": "node label {node} {label}-",
    "service create --name={app} ...": "run --name {app} ...",
    "service ps {app} ...": "container ls --app {app} ...",
    "service scale ...": "scale ...",
    "service logs ...": "logs ...",
    "service rollback ...": "app rollback ...",
    "service inspect --pretty {app}": "app info {app}",
    "service update --force {app}": "restart {app}",
    "service update --replicas={number} {app}": "scale {app}={number}",
    "service update --image={image} {app} ...": "app update {app} --image {image} ...",
    "service update --env-rm={env} {app} ...": "app update {app} --env-rm {env} ...",
    "service update --limit-memory={size} {app} ...": "app update {app} --memory-limit {size} ...",
    "service update --limit-cpu={cores} {app} ...": "app update {app} --cpu-limit {cores} ...",
    "stack ps {stack} ...": "container ls --namespace {stack} ...",
    "stack services {stack} ...": "app ls --namespace {stack} ...",
    # kubectl
    "cluster-info": "status",
    "cluster info": "cluster status",
    "status {app}": "inspect {app}",
    "get events ...": "events ...",
    "edit {app}": "app edit {app}",
    "top pod|pods|po ...": "stats ...",
    "top node|nodes|no ...": "node ls ...",
    "kube play|apply {file}": "apply -f {file}",
    "play kube {file}": "apply -f {file}",
    "cordon {node}": "node maintenance {node}",
    "uncordon {node}": "node activate {node}",
    "drain {node} [--ignore-daemonsets] [--delete-emptydir-data] [--force] ...": "node drain {node} ...",
    "label node|nodes|no {node} ...": "node label {node} ...",
    "taint node|nodes|no {node} ...": "node taint {node} ...",
    "scale --replicas={number} {app}": "scale {app}={number}",
    "rollout status [-w] [--watch] {app} ...": "wait {app} ...",
    "rollout history {app}": "app history {app}",
    "rollout history --revision={revision} {app}": "app history {app}",
    "rollout undo --to-revision={revision} {app}": "app rollback {app} --to {revision}",
    "rollout undo {app} ...": "app rollback {app} ...",
    "rollout restart {app}": "restart {app}",
    "create secret generic {name} ...": "secret create {name} ...",
    "create cm|configmap {name} ...": "config-file create {name} ...",
    "create secret tls --cert={cert} --key={key} {name} ...": "certificate add {name} {cert} {key} ...",
    "create job --from={job} {name}": "job run {job}",
    "create job|cj|cronjob --image={image} {name} ...": "job create --name {name} --image {image} ...",
    "create deploy|deployment --image={image} {app} ...": "run --name {app} ... {image} --...",
    "run --image={image} {app} [--command] ...": "run --name {app} ... {image} --...",
    "config get-contexts": "context ls",
    "config current-context": "context ls --quiet --filter current=true",
    "context show|current": "context ls --quiet --filter current=true",
    "config use-context {context}": "context use {context}",
    # Nomad
    "job status": "job ls",
    "job status [-verbose] [-short] {job}": "inspect {job}",
    "job history [-p] {app}": "app history {app}",
    "job allocs {app}": "container ls --app {app}",
    "job deployments {app}": "deployment ls --filter app={app}",
    "job inspect {app}": "inspect {app} -o json",
    "job restart [-yes] {app}": "restart {app}",
    "job start {app}": "start {app}",
    "job revert {app} {revision}": "app rollback {app} --to {revision}",
    "job stop -purge [-yes] {app}": "rm {app}",
    "job stop [-yes] {app}": "stop {app}",
    "job periodic force {job}": "job run {job}",
    "job dispatch {job}": "job run {job}",
    "job scale {app} {number}": "scale {app}={number}",
    "alloc status [-verbose] [-short] [-stats] {container}": "container info {container}",
    "alloc status": "container ls",
    "alloc logs [-tail] [-stdout] [-stderr] ...": "logs ...",
    "deployment fail {deployment}": "deployment rollback {deployment}",
    "alloc exec -task={task} ...": "exec --container {task} ...",
    "alloc exec ...": "exec ...",
    "alloc fs {container} {path}": "exec {container} ls -l {path}",
    "node status [-verbose] [-short]": "node ls",
    "node status [-verbose] [-short] [-stats] {node}": "node info {node}",
    "node drain -enable -deadline={time} [-yes] [-y] {node}": "node drain {node}",
    "node drain -enable [-yes] [-y] {node}": "node drain {node}",
    "node drain -disable [-yes] [-y] {node}": "node activate {node}",
    "node eligibility -disable {node}": "node maintenance {node}",
    "node eligibility -enable {node}": "node activate {node}",
    "server members": "node ls",
    "operator raft list-peers": "cluster status",
    "operator snapshot save {file}": "admin backup {file}",
    "volume status": "volume ls",
    "volume status {volume}": "volume info {volume}",
    # k3s
    "check-config": "doctor",
    "token create|list": "cluster token",
    "etcd-snapshot save {file}": "admin backup {file}",
}
"""Maps patterns to the equivalent Hivemind commands.

Synonyms that `synonyms.py` resolves, such as ``pods`` and ``rm``, need no rule.
"""

HINTS = {
    "attach ...": "`hivemind logs --follow {app}` shows the output, and `hivemind exec -it {app} sh` starts a shell",
    "commit ...": "images are made by `hivemind image build`",
    "image tag ...": "`hivemind image build -t NAME` and `hivemind image push NAME` name an image",
    "image save|load|import ...": "`hivemind image push NAME` uploads a local image to the cluster",
    "save|load|import ...": "`hivemind image push NAME` uploads a local image to the cluster",
    "export ...": "`hivemind cp {app}:/ -` writes the files of a container as a tar archive",
    "image history ...": "`hivemind app history APP` lists the images that an app has had",
    "builder|buildx|crictl|ctr|manifest ...": "`hivemind image --help` lists the commands for images",
    "context create ...": "`hivemind login --context NAME --server URL` adds a cluster",
    "events --filter={filter} ...": "`hivemind events --types TYPE --resources app/NAME` chooses events",
    "container kill|pause|unpause|wait|rename|update|attach ...": "`hivemind app --help` lists the commands. Apps"
    " own the containers",
    "tag ...": "`hivemind image build -t NAME` and `hivemind image push NAME` name an image",
    "search ...": "search on the registry's own site; `hivemind image pull NAME` pulls any image",
    "pause|unpause ...": "`hivemind stop {app}` and `hivemind start {app}` keep the app with its settings",
    "kill -s={signal} {app}": "`hivemind exec {app} kill -{signal} 1` sends the signal, and `hivemind stop {app}` stops"
    " the app",
    "kill --signal={signal} {app}": "`hivemind exec {app} kill -{signal} 1` sends the signal",
    "kill ...": "`hivemind stop {app}` stops an app, and `hivemind restart {app}` replaces its containers",
    "stop|restart -t={seconds} {app} ...": "`hivemind app update {app} --stop-grace-period {seconds}s` sets how long"
    " containers may take to stop",
    "rename ...": "an app keeps its name; deploy it under the new one, then `hivemind rm {app}`",
    "diff -f|--filename={file} ...": "`hivemind apply --dry-run -f {file}` shows what manifests would change,"
    " and `hivemind app diff NAME -f {file}` an app's file",
    "diff ...": "`hivemind app diff {app}` compares revisions of an app",
    "system prune|gc ...": "nodes remove unused images automatically; `hivemind image prune` does so now",
    "container prune ...": "containers that have ended are removed automatically",
    "volume prune ...": "`hivemind volume ls` shows what uses each volume, and `hivemind volume rm NAME` deletes one",
    "network ls|create|rm|inspect|prune|connect ...": "a network exists while apps name it, as in `hivemind run"
    " --network NAME IMAGE`; other containers all reach each other. `hivemind overlay ls` shows the nodes' network",
    "swarm init ...": (
        "`hivemind daemon` bootstraps a cluster; on other machines, `hivemind daemon --join ADDRESS --token TOKEN`"
        " joins it"
    ),
    "swarm join ...": "`hivemind daemon --join ADDRESS --token TOKEN` joins a cluster; `hivemind cluster token` prints"
    " the token",
    "swarm ...": "`hivemind cluster --help` lists the commands for the cluster",
    "join|server ...": "`hivemind daemon --join ADDRESS --token TOKEN` joins a cluster",
    "init ...": "`hivemind daemon` bootstraps a cluster",
    "agent ...": "`hivemind daemon` runs a node",
    "node promote|demote ...": "all nodes can manage the cluster, and it chooses the voters automatically",
    "node update ...": "`hivemind node label`, `taint`, `drain`, `maintenance` and `activate` change a node",
    "compose ...": "`hivemind stack --help` lists the commands for compose files",
    "rollout pause|resume ...": "`hivemind deployment promote ID` continues a deployment that waits;"
    " `hivemind deployment ls` lists them",
    "rollout ...": "`hivemind app history {app}`, `hivemind app rollback {app}` and `hivemind restart {app}`",
    "set env|image|resources ...": "`hivemind app update {app}` with --env, --image, --cpu or --memory changes an app,"
    " and `hivemind set {app}` a stack's service",
    "autoscale ...": "`autoscale` in the app's file sets the bounds: `hivemind help apps`",
    "expose {app} ...": "`hivemind app update {app} --publish HOST_PORT:PORT` publishes a port",
    "delete deploy|deployment|deployments|app|apps -l|--selector={selector} ...": "`hivemind rm $(hivemind app ls -q -l"
    " {selector})` deletes the apps with these labels",
    "delete deploy|deployment|deployments|app|apps --all ...": "`hivemind rm $(hivemind app ls -q)` deletes all apps",
    "delete pod|pods|po ...": "`hivemind restart APP` replaces the containers of an app one by one",
    "namespace apply|create|delete|rm|status ...": "a namespace exists as soon as something is in it, and ends with the"
    " last resource in it",
    "acl ...": "`hivemind user`, `hivemind role` and `hivemind api-key` manage access",
    "quota ...": "`hivemind tenant` sets quotas",
    "run|plan {file}.nomad|.hcl": "jobs of Nomad must be rewritten: `hivemind help apps` describes the file for"
    " `hivemind deploy -f`",
    "delete ns|namespace {app}": "a namespace ends with the last resource in it; `hivemind stack rm {app}` deletes a"
    " stack with its namespace",
    "apply -k={folder} ...": "`kubectl kustomize {folder} | hivemind apply -f -`",
    "patch {app} ...": "`hivemind app update {app}` changes single settings",
    "replace ...": "`hivemind apply -f FILE` or `hivemind deploy -f FILE`",
    "proxy ...": "`hivemind api GET /apps` sends a request to the API, which every node serves at /api",
    "cluster-info dump ...": "`hivemind admin backup FILE` writes the cluster's state to a file",
    "node drain -enable|-disable ...": "`hivemind node drain {app}` and `hivemind node activate {app}`",
    "annotate ...": "`hivemind app update {app} --label KEY=VALUE` sets labels",
    "label ...": "`hivemind app update {app} --label KEY=VALUE`, and for nodes `hivemind node label`",
    "create ns|namespace ...": "a namespace exists as soon as something is in it: `hivemind run -n {app} IMAGE`",
    "create secret docker-registry --docker-server={host} ...": "`hivemind registry login {host}` stores credentials",
    "create secret ...": "`hivemind secret create NAME FILE`, also with --from-literal KEY=VALUE",
    "create cm|configmap ...": "`hivemind config-file create NAME FILE`",
    "create ing|ingress ...": "`hivemind app update APP --domain shop.example.com` has every node serve the domain",
    "create svc|service ...": "`hivemind app update APP --publish HOST_PORT:PORT` publishes a port; each app has a"
    " service of its name",
    "create -f={file}": "`hivemind apply -f {file}` for Kubernetes manifests, `hivemind deploy -f {file}` for apps",
    "create ...": "`hivemind run --name NAME IMAGE` creates an app",
    "api-resources|explain ...": "`hivemind help --all` lists the kinds of resources",
    "auth ...": "`hivemind user info NAME` shows a user's roles, and `hivemind role ls` what they allow",
    "debug {app} ...": "`hivemind exec -it {app} sh`, or `hivemind run -it --rm IMAGE sh` for a container of its own",
    "config set-context ...": "`export HIVEMIND_NAMESPACE=NAME` sets the namespace of all further commands",
    "config view ...": "`hivemind context ls` lists the clusters, and `hivemind admin config get` the settings",
    "job run {file}.hcl|.nomad ...": "jobs of Nomad must be rewritten: `hivemind help apps` describes the file for"
    " `hivemind deploy -f`",
    "job run|plan {file}.yaml|.yml|.json ...": "`hivemind deploy -f {file}`, and `hivemind app plan -f {file}`",
    "job plan ...": "`hivemind app plan -f FILE`",
    "alloc stop|restart {container}": "`hivemind restart APP` replaces the containers of an app one by one",
    "server join ...": "`hivemind daemon --join ADDRESS --token TOKEN` joins a cluster",
    "operator ...": "`hivemind admin --help` and `hivemind cluster --help`",
    "var|variable ...": "`hivemind secret` and `hivemind config-file` store values",
    "eval|evaluation ...": "`hivemind ps` says why containers do not start, `hivemind app plan` where they would run",
    "agent-info": "`hivemind node info NODE`, and `hivemind status`",
    "monitor ...": "`hivemind events --follow`, or `journalctl -u hivemind` on the node",
    "browse|dashboard|open|ui|url ...": "the dashboard is at / of every node: `hivemind context ls` shows the address",
    "node restart ...": "`hivemind node reboot NODE` reboots a machine, and `systemctl restart hivemind` its daemon",
    "node rename ...": "a node keeps its name; `hivemind node label NODE KEY=VALUE` describes it",
    "plan ...": "`hivemind app plan -f FILE`",
    "log ...": "`hivemind logs {app}`",
    **dict.fromkeys(
        ("restore|snapshot ...", "backup create ..."),
        "`hivemind backup run` backs up all stacks, and `hivemind backup --help` lists the ways to restore them",
    ),
    "ssh ...": "log in to a node's machine with your own ssh, at the address in `hivemind node ls`;"
    " `hivemind exec -it APP sh` starts a shell in a container",
    "bash|connect|console|sh|shell ...": "`hivemind exec -it {app} sh` starts a shell in a container",
    "config get|set ...": "`hivemind admin config get` and `hivemind admin config set` are for the cluster's settings",
    "destroy|undeploy ...": "`hivemind rm {app}` deletes an app, and `hivemind stack rm NAME` a stack",
    "follow|tail ...": "`hivemind logs --follow {app}`",
    "install|uninstall|upgrade ...": "`hivemind help install` and `hivemind help upgrading` are about the program, and"
    " `hivemind helm --help` about charts",
    "lint|validate ...": "`hivemind app plan -f FILE` checks an app's file, and `hivemind stack config -q` a stack's",
    "passwd ...": "`hivemind user password USER`",
    "settings ...": "`hivemind admin config get` lists the cluster's settings",
    "watch ...": "`hivemind ps --watch`, and the same with all lists",
    "ls|list ...": "`hivemind ps` lists containers, `hivemind app ls` apps",
}
"""Maps patterns that have no direct translation to a hint about which Hivemind commands to use instead.

``{app}`` stands for the name that the user typed.
"""


class CommandTranslation(NamedTuple):
    """The translation of another tool's command: either the Hivemind command's `words`, or a hint in `answer`.

    If `may_lack` is true, the command succeeds even if the object that it names does not exist. `warnings` describes
    the flags that have no effect in Hivemind.
    """

    words: Sequence[str] = ()
    answer: str = ""
    may_lack: bool = False
    warnings: Sequence[str] = ()


_OWN_COMMANDS = {("env", verb) for verb in ("ls", "list", "set", "unset", "import")}
"""Hivemind's own `env` subcommands, whose second word must not be taken for an app name."""


def translate_by_rules(words: Sequence[str]) -> CommandTranslation | None:
    """Translate another tool's command using the pattern rules. Return None if no rule matches."""
    if tuple(words[:2]) in _OWN_COMMANDS:
        return None
    for pattern, target in TRANSLATIONS.items():
        if (found := _match_rule(pattern, words)) is not None:
            return CommandTranslation(words=_build_translated_command(target, *found))
    for pattern, target in HINTS.items():
        if (found := _match_rule(pattern, words)) is not None:
            values, rest = found
            named = [
                split_kubectl_kind(word)[-1] for word in rest if word[:1] != "-" and not _KUBECTL_KINDS.fullmatch(word)
            ]
            flags = [part.partition("=")[0].partition("|")[0] for part in pattern.split() if part.startswith("-")]
            typed = " ".join([*words[: len(_list_literal_prefix(pattern))], *flags])
            answer = _fill_placeholders(target, {"app": [*named, "NAME"][0], **values})
            return CommandTranslation(answer=f"There is no {typed!r} here: {answer}")
    return None


def _build_translated_command(target: str, values: Mapping[str, str], rest: Sequence[str]) -> list[str]:
    """Build the Hivemind command from a rule's `target`, filling in the placeholders and the remaining words."""
    end = rest.index("--") if "--" in rest and "--..." in target else len(rest)
    made: list[str] = []
    for word in target.split():
        if word == "...":
            made += rest[:end]
        elif word == "--...":
            made += rest[end + 1 :]
        else:
            made.append(_fill_placeholders(word, values))
    return made


def _fill_placeholders(text: str, values: Mapping[str, str]) -> str:
    return _PLACEHOLDER.sub(lambda match: values.get(match[1], match[0]), text)


def _match_rule(pattern: str, words: Sequence[str]) -> tuple[dict[str, str], list[str]] | None:
    """Match `words` against `pattern`. Return the placeholder values and the words that `...` matched, or None."""
    commands = _list_literal_prefix(pattern)
    parts, left = pattern.split()[len(commands) :], list(words[len(commands) :])
    values: dict[str, str] = {}
    if len(words) < len(commands) or any(words[place] not in part.split("|") for place, part in enumerate(commands)):
        return None
    for part in parts:
        if part.startswith("-") and not _consume_flag(part, left, values):
            return None
        if part.startswith("[") and part[1:-1] in left:
            left.remove(part[1:-1])
    for part in parts:
        if part.startswith("{") and not _consume_positional(part, left, values):
            return None
    return (values, left) if not left or parts[-1:] == ["..."] else None


def _list_literal_prefix(pattern: str) -> list[str]:
    """Return the leading literal words of a pattern, before any flag or placeholder."""
    return list(takewhile(lambda part: part[0].isalpha(), pattern.split()))


def _consume_flag(part: str, left: list[str], values: dict[str, str]) -> bool:
    """Match a flag pattern such as ``--image={image}`` or ``--force`` anywhere in `left`, and remove the flag.

    Returns whether it matched. Placeholder values are stored in `values`.
    """
    flag, equals, wanted = part.partition("=")
    for place, word in enumerate(left):
        if word == "--":
            return False
        name, given, value = word.partition("=")
        if name not in flag.split("|"):
            continue
        if equals and not given:
            if place + 1 == len(left):
                return False
            value = left[place + 1]
        if equals and not (wanted.startswith("{") or wanted == value):
            return False
        if wanted.startswith("{") and not _bind_placeholder(wanted, value, values):
            return False
        del left[place : place + (2 if equals and not given else 1)]
        return True
    return False


def _consume_positional(part: str, left: list[str], values: dict[str, str]) -> bool:
    """Match a placeholder against the first word in `left` that is not a flag, and remove the word.

    A kubectl resource kind before the name, as in ``deploy web``, is dropped. Returns whether it matched.
    """
    pattern, _, endings = part.rpartition("}")
    if left and not left[0].startswith("-") and _KUBECTL_KINDS.fullmatch(left[0]) and left[1:2] and left[1][0] != "-":
        del left[0]
    place = next((place for place, word in enumerate(left) if not word.startswith("-")), None)
    if place is None or (endings and not left[place].endswith(tuple(endings.split("|")))):
        return False
    return _bind_placeholder(f"{pattern}}}", split_kubectl_kind(left.pop(place))[-1], values)


def _bind_placeholder(pattern: str, value: str, values: dict[str, str]) -> bool:
    """Bind `value` to a placeholder in `values`, and return whether it matched.

    `pattern` is ``{name}``, or ``{name}={other}`` for a value with two parts.
    """
    names = _PLACEHOLDER.findall(pattern)
    parts = value.split("=", len(names) - 1)
    values.update(zip(names, parts, strict=False))
    return len(parts) == len(names)


def strip_kubectl_kind(names: Sequence[str]) -> list[str]:
    """Strip kubectl's resource kind from names such as ``deploy web db`` or ``deploy/web``."""
    names = names[1:] if len(names) > 1 and _KUBECTL_KINDS.fullmatch(names[0]) else names
    return [split_kubectl_kind(name)[-1] for name in names]


def split_kubectl_kind(name: str) -> list[str]:
    """Split ``deploy/web`` into its kubectl resource kind and its name.

    Other names, such as ``shop/web`` with a namespace, are not split.
    """
    kind, _, rest = name.partition("/")
    return [kind, rest] if rest and _KUBECTL_KINDS.fullmatch(kind) else [name]
