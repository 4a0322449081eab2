#!/bin/sh
# Installs Hivemind on this machine, or upgrades or removes it. Every node serves this script with its own address:
#
#   curl -fsSk --pinnedpubkey PIN https://NODE:4483/install | sh -s -- --token TOKEN
#
# `hivemind cluster token` on a node prints this command.
# @…@ is replaced by the node. Everything is in functions, so that a download that breaks off does nothing.
set -eu

server='@SERVER@'
join='@JOIN@'
ca='@CA@'
folder=/usr/local/lib/hivemind
link=/usr/local/bin/hivemind
settings=/etc/hivemind/config.yaml
data=/var/lib/hivemind
unit=/etc/systemd/system/hivemind.service

usage() {
  cat <<'END'
Installs Hivemind on this machine. Run again, it upgrades the program to the node's version.

  --token TOKEN     join the cluster; `hivemind cluster token` on a node prints the token (or HIVEMIND_JOIN_TOKEN)
  --join HOST,...   members to join at, instead of the node that served this script
  --found           start a new cluster, with this machine as its first
  --config FILE     settings for the daemon, instead of these three
  --no-engine       do not install Docker
  --program SOURCE  the program's archive, or the address of a node that gives it
  --dry-run         only print what would be done
  --uninstall       leave the cluster, and remove the program; the settings stay
  --purge           remove the settings and /var/lib/hivemind, too, with the process engine's volumes; Docker's stay
  --force           remove the program without leaving the cluster

Without --token, --found and --config, a new machine gets only the command line.
END
}

say() { printf '%s\n' "$*" >&2; }
fail() { say "error: $*"; exit 1; }

# Runs a command, or only prints it.
run() {
  if [ "$dry" ]; then say "would run: $*"; else "$@"; fi
}

# Runs a command, and shows its output only if it fails; or only prints the command.
quietly() {
  if [ "$dry" ]; then
    run "$@"
    return
  fi
  output=$("$@" 2>&1 </dev/null) && return
  say "$output"
  return 1
}

main() {
  token=${HIVEMIND_JOIN_TOKEN-} config='' found='' engine=1 program='' dry='' remove='' purge='' force=''
  while [ $# -gt 0 ]; do
    case $1 in
    --token | --join | --config | --program)
      [ $# -ge 2 ] && [ "$2" ] || fail "$1: expected a value"
      case $1 in
      --token) token=$2 ;;
      --join) join=$2 ;;
      --config) config=$2 ;;
      --program) program=$2 ;;
      esac
      shift
      ;;
    --found) found=1 ;;
    --no-engine) engine='' ;;
    --dry-run) dry=1 ;;
    --uninstall) remove=1 ;;
    --purge) remove=1 purge=1 ;;
    --force) force=1 ;;
    -h | --help) usage; exit ;;
    *) fail "unknown option $1; --help lists all" ;;
    esac
    shift
  done
  check
  if [ "$remove" ]; then
    uninstall
    exit
  fi
  install_packages
  install_program
  if [ "$config$found$token" ]; then write_settings; fi
  start
}

check() {
  [ "$(uname -s)" = Linux ] || fail "Hivemind runs on Linux only"
  [ "$dry" ] || [ "$(id -u)" -eq 0 ] || fail "expected root: use \`| sudo sh -s --\`, or see --dry-run"
  if has_package hivemind; then
    fail "Hivemind is installed as a Debian package: upgrade it by \`apt install ./hivemind_VERSION.deb\`, remove it by" \
      "\`hivemind leave\` and \`apt remove hivemind\`"
  fi
  [ "$remove" ] && return
  case "${config:+1}${found:+1}${token:+1}" in
  '' | 1) ;;
  *) fail "--token, --found and --config exclude each other" ;;
  esac
  [ -z "$config" ] || [ -r "$config" ] || fail "--config: $config cannot be read"
  check_token_and_join
  [ -z "$token" ] || [ "$join" ] || fail "--token needs --join"
  program=${program:-$server}
  [ "$program" ] || fail "--program: expected the address of a node, or the program's archive"
}

has_package() { dpkg-query -W -f '${Status}' "$1" 2>/dev/null | grep -q ' installed$'; }

find_python() {
  for python in python3 python3.14 python3.13 python3.12 python3.11; do
    "$python" -c 'import ssl, sys; sys.exit(sys.version_info < (3, 11))' 2>/dev/null && return
  done
  return 1
}

has_engine() { command -v dockerd >/dev/null || command -v podman >/dev/null || [ -S /run/docker.sock ]; }

# What the daemon needs and this machine does not have.
install_packages() {
  missing=''
  find_python || missing=python3
  if [ "$config$found$token" ]; then
    [ -z "$engine" ] || has_engine || missing="$missing docker.io"
    [ -z "$engine" ] || command -v git >/dev/null || missing="$missing git" # for pipelines
    command -v nft >/dev/null || missing="$missing nftables"
    command -v iptables-save >/dev/null || missing="$missing iptables"
    PATH=$PATH:/usr/sbin command -v haproxy >/dev/null || missing="$missing haproxy"
  fi
  # shellcheck disable=SC2086 # These are several words.
  set -- $missing
  if [ $# -gt 0 ]; then
    command -v apt-get >/dev/null ||
      fail "install these packages first, by the names that they have here: $* (Python 3.11 or newer)"
    say "Installing packages: $*"
    # Docker needs these, but only recommends them beside many others.
    case " $* " in *" docker.io "*) set -- "$@" ca-certificates apparmor ;; esac
    # Without some of its sources, apt still knows the packages of the others.
    quietly apt-get -q update || say "going on with the packages that apt knows"
    quietly env DEBIAN_FRONTEND=noninteractive apt-get -q install -y --no-install-recommends "$@" || fail "the packages cannot be installed"
    # The daemon starts a proxy of its own when an app has a domain.
    case " $* " in *" haproxy "*) [ ! -d /run/systemd/system ] || quietly systemctl disable --now haproxy || true ;; esac
  fi
  [ "$dry" ] || find_python || fail "Hivemind needs Python 3.11 or newer, and this system has $(python3 --version 2>&1)"
}

install_program() {
  if [ "$dry" ]; then
    say "would install: the program from $program, into $folder"
    return
  fi
  say "Installing the program from $program"
  mkdir -p "$folder" "${link%/*}"
  home=$(unpack "$folder" "$program")
  "$home/bin/python" -m compileall -q "$home/lib" >/dev/null 2>&1 || true
  "$home/bin/hivemind" --version >/dev/null || fail "the program does not run on this machine"
  before=$(readlink "$folder/current" || true)
  ln -sfn "${home##*/}" "$folder/current.new"
  mv -T "$folder/current.new" "$folder/current"
  ln -sfn "$folder/current/bin/hivemind" "$link"
  # The version before stays: a daemon may still run it.
  for old in "$folder"/*/; do
    old=$(basename "$old")
    case $old in current | "${home##*/}" | "${before##*/}") ;; *) rm -rf "${folder:?}/$old" ;; esac
  done
}

unpack() {
  HIVEMIND_JOIN_TOKEN=$token HIVEMIND_CA=$ca "$python" - "$@" <<'END_OF_PYTHON'
@UNPACK@
END_OF_PYTHON
}

# Both values end up in a command of sed and in YAML.
check_token_and_join() {
  # A pasted token may have white space around it.
  token=$(printf %s "$token" | tr -d ' \t\r\n')
  wrong="--token: expected hm1.…, as \`hivemind cluster token\` prints it"
  case $token in
  *[!A-Za-z0-9._-]*) fail "$wrong" ;;
  '' | hm1.*.*) ;;
  *) fail "$wrong" ;;
  esac
  case $join in
  *[!]A-Za-z0-9._:,%\ [-]*) [ -z "$token" ] || fail "--join: expected HOST or HOST:PORT, or several with commas" ;;
  esac
}

write_settings() {
  if [ -e "$unit" ] || { [ -e "$settings" ] && [ -z "$config" ]; }; then
    say "Using the settings in $settings"
    # A machine that has left, or has not joined, needs the new token. Members have no use for it.
    if [ "$token" ] && [ -z "$dry" ] && [ -e "$settings" ]; then
      # `check` admits no character in these values that means something to sed, or within quotes to YAML.
      sed -i "s/^token: .*/token: $token/; s/^join: .*/join: '$join'/" "$settings"
    fi
    return
  fi
  if [ "$dry" ]; then
    say "would write: $settings"
    return
  fi
  say "Writing $settings"
  mkdir -p "${settings%/*}"
  (
    umask 077
    if [ "$config" ]; then
      [ "$config" -ef "$settings" ] || cat "$config" >"$settings"
    elif [ "$token" ]; then
      printf '%s\n' '# `hivemind daemon --help` lists all settings.' "join: '$join'" "token: $token" >"$settings"
    else
      echo '# `hivemind daemon --help` lists all settings.' >"$settings"
    fi
  )
}

start() {
  if [ ! -e "$unit" ] && [ -z "$config$found$token" ]; then
    say "Installed the command line. To run a node on this machine, use --token, --found or --config."
  elif [ -d /run/systemd/system ]; then
    run "$link" admin install-service --config "$settings"
  else
    say "systemd does not run here. Start the daemon by: hivemind daemon --config $settings"
  fi
}

# The API of this machine's node. The last login may have been at another one.
own_server() {
  "$folder/current/bin/python" -c '
import sys
from pathlib import Path
from hivemind.config import load
print(load({}, {}, Path(sys.argv[1])).own_url)' "$settings"
}

uninstall() {
  [ -e "$link" ] || fail "$link does not exist: this script has not installed Hivemind here"
  if [ -z "$force" ] && [ -d /run/systemd/system ] && systemctl -q is-active hivemind.service; then
    # Its containers move to other nodes first.
    own=$(own_server) || fail "the address of this machine's node is unknown: mend $settings, or use --force"
    run "$link" leave --yes --server "$own" >&2 ||
      fail "this node has not left its cluster: see \`hivemind login\`, or use --force"
  fi
  if [ -e "$unit" ]; then run "$link" admin uninstall-service >/dev/null; fi
  run rm -rf "$link" "$folder"
  if [ "$purge" ]; then run rm -rf "${settings%/*}" "$data"; fi
  if [ "$dry" ]; then
    return
  elif [ "$purge" ]; then
    say "Hivemind is removed, with its settings and data."
  else
    say "Hivemind is removed. Its settings and data stay in ${settings%/*} and $data."
  fi
}

main "$@"
