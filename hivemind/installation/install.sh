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
advertise=''
folder=/usr/local/lib/hivemind
link=/usr/local/bin/hivemind
settings=/etc/hivemind/config.yaml
data=/var/lib/hivemind
pool_mount=/var/lib/hivemind-disk
fstab=/etc/fstab
unit=/etc/systemd/system/hivemind.service
watcher_unit=/etc/systemd/system/hivemind-swap.service
apt_wait_s=600
PATH=$PATH:/usr/sbin:/sbin

usage() {
  cat <<'END'
Installs Hivemind on this machine. Run again, it upgrades the program to the node's version. If the new
daemon does not rejoin its cluster, the machine goes back to the previous version.

  --token TOKEN     join the cluster; `hivemind cluster token` on a node prints the token (or HIVEMIND_JOIN_TOKEN)
  --join HOST,...   members to join at, instead of the node that served this script
  --advertise IP    the address at which other nodes reach this machine, if that is not on its default route
  --found           start a new cluster, with this machine as its first
  --config FILE     settings for the daemon, instead of these three
  --restore LOCATION  restore a lost cluster from its backups, in a directory or s3://BUCKET/PREFIX; with:
      --passphrase-file FILE
      --s3-endpoint URL, --s3-region NAME, --s3-access-key-id ID, --s3-secret-key-file FILE, --s3-addressing-style STYLE
      --point ID|TIME   restore the recovery points of that time, instead of the newest data
      --cluster ID      the cluster to restore, if the location has several
      --host-path PATH  also restore this host path; repeatable
      --rehearsal       only test the restore: suspend everything that reaches outside the cluster
  --pool-disk DISK  format this empty disk, such as /dev/sdb, for the storage pool; databases commit faster there
  --no-engine       do not install Docker; without an engine, the commands of apps run on the machine itself
  --program SOURCE  the program's archive, or the address of a node that gives it
  --no-rollback     keep the new version also if its daemon does not rejoin, as in a cluster without a leader
  --check           only check this system
  --only-packages   only install the packages of the system that the node needs
  --skip-checks     go on although this system fails a check
  --dry-run         only print what would be done
  --uninstall       leave the cluster, and remove the program; the settings stay
  --purge           remove the settings and /var/lib/hivemind, too, with the process engine's volumes; Docker's
                    volumes and the storage pool stay
  --force           remove the program without leaving the cluster

Without --token, --found, --restore and --config, a new machine gets only the command line.
END
}

say() { printf '%s\n' "$*" >&2; }
warn() { say "warning: $*"; }
fail() { say "error: $*"; exit 1; }
has() { command -v "$1" >/dev/null; }
has_systemd() { [ -d /run/systemd/system ]; }
is_active() { has_systemd && systemctl -q is-active "$1"; }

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
  only_check='' only_packages='' pool_disk='' lenient='' rollback=1 on_trial='' restore='' restore_options=''
  while [ $# -gt 0 ]; do
    case $1 in
    --token | --join | --advertise | --config | --program | --pool-disk | --restore | --passphrase-file | --point | \
      --cluster | --host-path | --s3-endpoint | --s3-region | --s3-access-key-id | --s3-secret-key-file | \
      --s3-addressing-style)
      [ $# -ge 2 ] && [ "$2" ] || fail "$1: expected a value"
      case $1 in
      --token) token=$2 ;;
      --join) join=$2 ;;
      --advertise) advertise=$2 ;;
      --config) config=$2 ;;
      --program) program=$2 ;;
      --pool-disk) pool_disk=$2 ;;
      --restore) restore=$2 ;;
      *) add_restore_option "$1" "$2" ;;
      esac
      shift
      ;;
    --found) found=1 ;;
    --rehearsal) restore_options="$restore_options $1" ;;
    --no-engine) engine='' ;;
    --check) only_check=1 ;;
    --only-packages) only_packages=1 ;;
    --skip-checks) lenient=1 ;;
    --no-rollback) rollback='' ;;
    --dry-run) dry=1 ;;
    --uninstall) remove=1 ;;
    --purge) remove=1 purge=1 ;;
    --force) force=1 ;;
    -h | --help) usage; exit ;;
    *) fail "unknown option $1; --help lists all" ;;
    esac
    shift
  done
  check_options
  if [ "$remove" ]; then
    uninstall
    exit
  fi
  node=$config$found$token$restore
  check_system
  if [ "$only_check" ]; then
    say "$system passes the checks."
    exit
  fi
  # shellcheck disable=SC2086 # These are several words.
  install_packages $missing
  [ "$dry" ] || find_python || fail "expected Python 3.11 or newer, got $(python3 --version 2>&1)"
  if [ "$node$member" ]; then install_extras; fi
  if [ "$node" ]; then start_engine; fi
  if [ "$only_packages" ]; then exit; fi
  install_program
  if [ "$node" ] && [ -z "$restore" ]; then write_settings; fi
  if [ "$pool_disk" ]; then make_pool_disk; fi
  start
  if [ "$restore" ] && has_systemd; then run "$link" admin wait-restored --config "$settings"; fi
  if [ "$node" ] && [ -z "$member$pool_disk$restore" ]; then offer_pool_disk; fi
}

# POSIX sh has no arrays, so the options of `admin restore` are collected as quoted words.
add_restore_option() {
  case $1 in *-file) [ -r "$2" ] || fail "$1: $2 cannot be read" ;; esac
  restore_options="$restore_options $1 '$(printf %s "$2" | sed "s/'/'\\\\''/g")'"
}

check_restore() {
  [ "$restore" ] || fail "expected --restore LOCATION with$restore_options"
  [ -z "$token$found$remove" ] || fail "--restore excludes --token, --found, --uninstall and --purge"
  case $restore in s3://?*) ;; *) [ -d "$restore" ] ||
    fail "--restore: expected a directory or s3://BUCKET/PREFIX, got $restore" ;;
  esac
  case $restore_options in *" --passphrase-file "*) ;; *) fail "--restore needs --passphrase-file FILE" ;; esac
}

# Creates the node's files with the program $1. That refuses a cluster in use, so it precedes the switch of versions.
restore_cluster() {
  write_settings
  eval "set -- \"\$1\" admin restore $restore_options"
  run "$@" --config "$settings" -- "$restore"
}

check_options() {
  [ "$(uname -s)" = Linux ] || fail "Hivemind runs on Linux only"
  [ "$dry" ] || [ "$(id -u)" -eq 0 ] || fail "expected root: use \`| sudo sh -s --\`, or see --dry-run"
  if has_package hivemind; then
    fail "Hivemind is installed as a Debian package: upgrade it by \`apt install ./hivemind_VERSION.deb\`, remove it by" \
      "\`hivemind leave\` and \`apt remove hivemind\`"
  fi
  [ -z "$remove" ] || [ -z "$only_check" ] || fail "--check excludes --uninstall and --purge; see --dry-run"
  [ -z "$restore$restore_options" ] || check_restore
  [ "$remove" ] && return
  case "${config:+1}${found:+1}${token:+1}" in
  '' | 1) ;;
  *) fail "--token, --found and --config exclude each other" ;;
  esac
  [ -z "$config" ] || [ -r "$config" ] || fail "--config: $config cannot be read"
  check_token_and_join
  [ -z "$pool_disk" ] || check_pool_disk
  [ -z "$token" ] || [ "$join" ] || fail "--token needs --join"
  program=${program:-$server}
  [ "$program$only_check$only_packages" ] || fail "--program: expected the address of a node, or the program's archive"
}

has_package() { dpkg-query -W -f '${Status}' "$1" 2>/dev/null | grep -q ' installed$'; }

# Sets $python to one that can unpack the program. The program itself brings its own.
find_python() {
  for python in "$folder/current/python/bin/python3" python3 python3.15 python3.14 python3.13 python3.12 python3.11; do
    "$python" -c 'import ssl, sys; sys.exit(sys.version_info < (3, 11))' 2>/dev/null && return
  done
  return 1
}

# Prints docker or podman, if one is installed.
find_engine() {
  # The package podman-docker makes Docker's socket a link to Podman's.
  if has dockerd || has_snap_docker || { [ -S /run/docker.sock ] && [ ! -L /run/docker.sock ]; }; then
    echo docker
  elif has podman; then
    echo podman
  elif [ -S /run/docker.sock ]; then
    echo docker
  fi
}

has_snap_docker() { [ -e /var/snap/docker/current ] && ! command -v dockerd | grep -qv /snap/; }

# Whether a line of the daemon's own settings, where it has some already, matches the pattern. A pipe is left unread.
has_setting() { [ -f "${config:-$settings}" ] && grep -Eqs "^[^#]*$1" "${config:-$settings}"; }

# Prints MAJOR.MINOR of the first version in its input.
read_version() { grep -Eo '[0-9]+(\.[0-9]+)?' | head -n 1; }

# Whether the version $1 is known, and lower than $2.
is_older() { [ "$1" ] && [ "$(printf '%s\n' "$1" "$2" | sort -V | head -n 1)" != "$2" ]; }

# Prints the version of a package that this system's sources have; nothing if they have none.
find_offer() {
  if has apt-get; then
    LC_ALL=C apt-cache policy "$1" | sed -n "/^$1:/,/Candidate/s/ *Candidate: \([0-9]*:\)\{0,1\}//p"
  elif has dnf; then
    dnf -q repoquery --latest-limit 1 --queryformat '%{version}\n' "$1" </dev/null
  fi | read_version
}

# Runs apt-get as `quietly` does, and waits while another program has one of its locks, as cloud-init and
# unattended-upgrades do on a new server. DPkg::Lock::Timeout does not cover the locks of the lists and the downloads.
run_apt() {
  if [ "$dry" ]; then
    run apt-get -q "$@"
    return
  fi
  announced=''
  until output=$(LANGUAGE=en DEBIAN_FRONTEND=noninteractive apt-get -q "$@" 2>&1 </dev/null); do
    lock=$(printf '%s\n' "$output" | sed -n 's/^E: Could not get lock //p')
    if [ -z "$lock" ] || [ "$apt_wait_s" -le 0 ]; then
      say "$output"
      # Otherwise a new node would go on without its optional packages, and so without a storage pool.
      [ -z "$lock" ] || [ "$member" ] || fail "apt is still locked: install again when the other program has finished"
      return 1
    fi
    [ "$announced" ] || say "Waiting up to $apt_wait_s s for apt's lock $lock"
    announced=1 apt_wait_s=$((apt_wait_s - 5))
    sleep 5
  done
}

refresh_offers() {
  [ -z "$refreshed" ] && has apt-get || return 0
  refreshed=1
  # Without some of its sources, apt still knows the packages of the others.
  run_apt update || say "going on with the packages that apt knows"
}

# need WHAT VERSION PACKAGE...: adds the first package that is offered in that version or a newer one to $missing.
need() {
  what=$1 least=$2 got=''
  shift 2
  refresh_offers
  for package; do
    offer=$(find_offer "$package")
    [ "$offer" ] || continue
    if ! is_older "$offer" "$least"; then
      missing="$missing $package"
      return
    fi
    got=${got:-"only $package $offer"}
  done
  if [ "$dry" ] && [ -z "$got" ] && has apt-get; then
    missing="$missing $1" # A dry run does not refresh apt's lists, which are empty on a new machine.
  else
    problem "expected $what, but it is not installed, and this system offers ${got:-no package for it}"
  fi
}

# A member is upgraded in any case: it has run on this system so far.
problem() {
  if [ "$lenient$member" ]; then
    warn "$*"
  else
    say "error: $*"
    problems=1
  fi
}

# check_version NAME LEAST COMMAND...
check_version() {
  name=$1 least=$2
  shift 2
  got=$("$@" 2>/dev/null | read_version)
  if is_older "$got" "$least"; then problem "expected $name $least or newer, got $got"; fi
}

check_disk() {
  place=$1
  while [ ! -d "$place" ]; do place=$(dirname "$place"); done
  # Rust's coreutils have no -m.
  free=$(df -Pk "$place" | awk 'NR == 2 { printf "%d", $4 / 1024 }')
  [ "$free" -ge "$2" ] || problem "expected $2 MiB of free space in $place, got $free MiB"
}

# Prints the program that listens at a port such as 80/tcp; fails if none does.
find_listener() {
  line=$(ss -Hlnp "--${1#*/}" "sport = :${1%/*}" 2>/dev/null | head -n 1)
  [ "$line" ] || return
  printf '%s\n' "$line" | sed 's/.*(("\([^"]*\)".*/\1/; t; s/.*/another program/'
}

check_ports() {
  # With other ports or addresses in its settings, the daemon itself reports those that are taken.
  if has_setting '(_port|bind)"?:'; then return; fi
  for port in 4483/tcp:api_port 7946/tcp:peer_port 7946/udp:peer_port; do
    if user=$(find_listener "${port%:*}"); then
      problem "expected port ${port%:*} to be free, but $user uses it: end that program, or set ${port#*:} by --config"
    fi
  done
  for port in 80/tcp 443/tcp; do
    if user=$(find_listener "$port"); then warn "$user uses port $port, which domains of apps need"; fi
  done
}

check_engine() {
  case $(find_engine) in
  docker)
    if has_snap_docker; then
      problem "expected Docker from a system package, got its snap, which cannot mount most paths of this machine:" \
        "move its data, and replace it"
    fi
    check_version Docker 20.10 dockerd --version
    ;;
  podman)
    check_version Podman 4 podman --version
    warn "with Podman, this node has no overlay network; for that, install Docker first"
    ;;
  *)
    what='Docker 20.10 or newer (https://docs.docker.com/engine/install/) or Podman'
    if has apt-get; then need "$what" 20.10 docker.io; else need "$what" 20.10 docker-ce moby-engine; fi
    case "$missing " in *" docker.io "*)
      # Debian's package only recommends these, beside many others; since Debian 13, also the command `docker`.
      missing="$missing ca-certificates apparmor"
      [ -z "$(find_offer docker-cli)" ] || missing="$missing docker-cli"
      ;;
    esac
    ;;
  esac
  has git || need git 0 git # for pipelines
}

check_kernel() {
  check_version Linux 5.3 uname -r
  [ -d "/lib/modules/$(uname -r)" ] && has modprobe || return 0
  for module in br_netfilter vxlan; do
    modprobe -qn "$module" ||
      warn "the kernel lacks the module $module, which networks of containers need: see kernel-modules-extra or" \
        "linux-modules-extra"
  done
}

# Reports all that this system lacks, and sets $missing to the packages to install. Changes only the lists of packages.
check_system() {
  missing='' problems='' refreshed=${APT_LISTS_ARE_FRESH-} member=''
  if [ -e "$unit" ] || [ -e "$data/identity" ]; then member=1; fi
  if has_setting 'runtime"?: *.?process'; then engine=''; fi
  system=$(sed -n 's/^PRETTY_NAME="\{0,1\}\([^"]*\).*/\1/p' /etc/os-release 2>/dev/null || true)
  system=${system:-This system}
  if ! find_python; then
    # Enterprise Linux 9 has newer Pythons beside its own; those of Ubuntu 22.04 are release candidates.
    if has apt-get; then set -- python3; else set -- python3 python3.12 python3.11; fi
    need 'Python 3.11 or newer' 3.11 "$@"
  fi
  check_disk "$folder" 600
  if [ "$node" ]; then
    check_kernel
    if has_systemd; then check_version systemd 245 systemctl --version; fi
    if [ "$engine" ]; then check_engine; fi
    has nft || need nftables 0 nftables
    if ! has iptables-save; then
      if has apt-get; then need iptables 0 iptables; else need iptables 0 iptables-nft; fi
    fi
    if has haproxy; then check_version HAProxy 2.6 haproxy -v; else need 'HAProxy 2.6 or newer' 2.6 haproxy; fi
    if [ -z "$member" ]; then
      check_disk "$data" 1024
      check_ports
    fi
  fi
  [ -z "$problems" ] ||
    fail "$system is not ready for Hivemind, and nothing was installed. Supported are Debian 12, Ubuntu 24.04," \
      "Fedora, Rocky and AlmaLinux 9.7, and their later releases. --skip-checks goes on regardless."
}

try_packages() {
  say "Installing packages: $*"
  if has apt-get; then
    refresh_offers
    run_apt install -y --no-install-recommends "$@"
  elif has dnf; then
    quietly dnf -q install -y "$@"
  else
    false
  fi
}

# Only single features need these, so a node is installed without them, too. Enterprise Linux has no btrfs.
install_extras() {
  # Each call of the package manager takes seconds.
  if ! has mkfs.btrfs && ! has keepalived && is_offered btrfs-progs && is_offered keepalived; then
    try_packages btrfs-progs keepalived && return
  fi
  install_extra mkfs.btrfs btrfs-progs "has no storage pool, and takes no volumes with copies"
  install_extra keepalived keepalived "holds no floating addresses"
}

is_offered() {
  refresh_offers
  [ "$(find_offer "$1")" ] || { [ "$dry" ] && has apt-get; }
}

install_extra() {
  has "$1" && return
  is_offered "$2" && try_packages "$2" && return
  say "Without $2, this node $3."
}

install_packages() {
  [ $# -gt 0 ] || return 0
  try_packages "$@" || fail "these packages cannot be installed: $*"
  # The daemon starts a proxy of its own when an app has a domain.
  case " $* " in *" haproxy "*) ! has_systemd || quietly systemctl disable --now haproxy || true ;; esac
}

# Packages for RPM systems do not start their engine, and Podman's API is off unless its socket is enabled.
start_engine() {
  [ "$engine" ] && [ -z "$member" ] && has_systemd || return 0
  case $(find_engine) in
  podman) service=podman.socket ;;
  *) service=docker.service ;;
  esac
  # An engine may have been installed without a unit.
  systemctl cat "$service" >/dev/null 2>&1 || return 0
  quietly systemctl enable --now "$service" || fail "$service does not start: see \`journalctl -u $service\`"
}

install_program() {
  if [ "$dry" ]; then
    say "would install: the program from $program, into $folder"
    if [ "$restore" ]; then restore_cluster "$link"; fi
    return
  fi
  if [ "$rollback" ] && is_active hivemind-swap.service; then
    fail "another upgrade of this machine is in progress: wait for it to finish, or stop it with --no-rollback"
  fi
  say "Installing the program from $program"
  # Every user of the machine runs the command, whatever root's umask is.
  (umask 022 && mkdir -p "$folder" "${link%/*}")
  chmod 755 "$folder"
  status=0
  home=$(unpack "$folder" "$program") || status=$?
  if [ "$status" -eq 3 ]; then # NEEDS_PIP of unpack.py
    if has apt-get; then install_packages python3-pip; else install_packages "$python-pip"; fi
    home=$(unpack "$folder" "$program") || exit 1
  elif [ "$status" -ne 0 ]; then
    exit 1
  fi
  (umask 022 && "$home/bin/python" -I -m compileall -q -j 0 "$home") >/dev/null 2>&1 || true
  "$home/bin/hivemind" --version >/dev/null || fail "the new version does not run on this machine"
  # With SELinux, the files have inherited the label of libraries, and systemd starts no program with that label.
  if has restorecon; then quietly restorecon -R "$folder" || warn "the SELinux labels of $folder may be wrong"; fi
  if [ "$restore" ]; then restore_cluster "$home/bin/hivemind"; fi
  before=$(readlink "$folder/current" || true)
  if can_roll_back; then
    on_trial=1
    return
  fi
  end_swap
  ln -sfn "${home##*/}" "$folder/current.new"
  mv -T "$folder/current.new" "$folder/current"
  ln -sfn "$folder/current/bin/hivemind" "$link"
  # The version before stays: a daemon may still run it.
  for old in "$folder"/*/; do
    old=$(basename "$old")
    case $old in current | "${home##*/}" | "${before##*/}") ;; *) rm -rf "${folder:?}/$old" ;; esac
  done
}

# Prints the path of the installation module $2 in the program whose folder is $1; fails for a version without it.
find_module() {
  set -- "$1/lib"/python*/site-packages/hivemind/installation/"$2.py"
  [ -f "$1" ] && echo "$1"
}

# Whether a member runs another program that it could go back to. The new one must know how to report to a watcher.
can_roll_back() {
  [ "$rollback" ] && [ "$before" ] && [ "${before##*/}" != "${home##*/}" ] && [ -e "$unit" ] || return 1
  # A daemon that still waits to be admitted has no cluster to rejoin.
  [ -e "$data/identity" ] || has_setting 'data.dir"?:' || return 1
  is_active hivemind.service && "$link" --version >/dev/null 2>&1 && find_module "$home" watcher >/dev/null
}

# A unit of systemd does the work, so that it also ends well if this script's terminal is closed.
swap() {
  # Each watcher runs on its own version's Python. A distribution upgrade may have removed that of the running one.
  watching=$folder/${before##*/}
  "$watching/bin/python" -I -c 'import json, subprocess' 2>/dev/null && find_module "$watching" watcher >/dev/null ||
    watching=$home
  watcher=$(find_module "$watching" watcher)
  digest=$("$home/bin/python" -I -m hivemind.installation.program --digest) ||
    fail "the new version does not run on this machine"
  "$watching/bin/python" -I "$watcher" begin "$folder" "${home##*/}" "${before##*/}" "$digest" "$link" "$settings" ||
    exit 1
  say "Restarting the daemon. If it does not rejoin its cluster and keep running, the previous version comes back."
  "$watching/bin/python" -I "$folder/watcher.py" wait "$folder" ||
    fail "the new version is not confirmed. If that is only because the cluster has no leader, use --no-rollback"
  say "hivemind.service runs the new version, with the settings in $settings."
}

# Stops the watcher of an upgrade, and forgets that upgrade.
end_swap() {
  if [ -e "$watcher_unit" ]; then
    if has_systemd; then quietly systemctl disable --now hivemind-swap.service || fail "the upgrade cannot be ended"; fi
    run rm -f "$watcher_unit"
  fi
  [ ! -e "$folder/swap.json" ] || run rm -f "$folder/swap.json"
}

unpack() {
  HIVEMIND_JOIN_TOKEN=$token HIVEMIND_CA=$ca "$python" -P - "$@" <<'END_OF_PYTHON'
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
  case $advertise in *[!0-9A-Fa-f.:]*) fail "--advertise: expected an IP address" ;; esac
  [ -z "$advertise" ] || [ -z "$config" ] || fail "--advertise and --config exclude each other"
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
    else
      print_settings >"$settings"
    fi
    if [ "$advertise" ]; then echo "advertise: '$advertise'" >>"$settings"; fi
  )
}

print_settings() {
  echo '# `hivemind daemon --help` lists all settings.'
  if [ "$token" ]; then printf '%s\n' "join: '$join'" "token: $token"; fi
  # Left to `auto`, a node without an engine would run the commands of apps on the machine itself.
  [ "$engine" ] || return 0
  echo 'runtime: docker'
  if [ "$(find_engine)" = podman ]; then echo 'docker_host: unix:///run/podman/podman.sock'; fi
}

start() {
  if [ ! -e "$unit" ] && [ -z "$node" ]; then
    say "Installed the command line. To run a node on this machine, use --token, --found or --config."
  elif [ "$on_trial" ]; then
    swap
  elif has_systemd; then
    run "$link" admin install-service --config "$settings"
  else
    say "systemd does not run here. Start the daemon by: hivemind daemon --config $settings"
  fi
}

# Prints why a disk must not be formatted; nothing if it is certain that it has no data.
explain_use() {
  [ -b "$1" ] || { echo "is no block device"; return; }
  uses=$(lsblk -nro MOUNTPOINT "$1" 2>&1 && echo listed) || { echo "cannot be examined: $uses"; return; }
  # One empty line, for a disk that is not mounted and has neither partitions nor holders.
  [ "$uses" = "$(printf '\nlisted')" ] || { echo "is mounted, or has partitions or other users"; return; }
  kinds=$(wipefs --noheadings --output TYPE "$1" 2>&1) || { echo "cannot be examined: $kinds"; return; }
  [ -z "$kinds" ] || { echo "has a signature of $(echo "$kinds" | head -n 1 | tr -d ' ')"; return; }
  # Data without a known signature, such as that of plain dm-crypt.
  cmp -s -n 1048576 "$1" /dev/zero || echo "has data in its first MiB"
}

# Whether an earlier run has prepared $pool_disk.
is_pool_disk() { [ "$(findmnt -no SOURCE --mountpoint "$pool_mount")" = "$(readlink -f "$pool_disk")" ]; }

check_pool_disk() {
  [ "$config$found$token$restore" ] || [ -e "$settings" ] || fail "--pool-disk needs a node: add --token, --found or --config"
  is_pool_disk && return
  if has_pool || has_setting 'pool.dir"?:' || grep -qs " $pool_mount " "$fstab"; then
    fail "--pool-disk: this node has a storage pool, or a place for it: see \`hivemind help storage-pool\`"
  fi
  if [ -e "$unit" ] && has_setting 'data.dir"?:'; then
    fail "--pool-disk: this node has a data_dir of its own, which may have a pool: see \`hivemind help storage-pool\`"
  fi
  if has_setting '^ *\{'; then fail "--pool-disk: expected settings with one key on each line, to add pool_dir"; fi
  use=$(explain_use "$pool_disk")
  [ -z "$use" ] || fail "--pool-disk: expected an empty disk, but $pool_disk $use"
  # Its size in sectors.
  [ "$(blockdev --getsz "$pool_disk")" -ge 2097152 ] || fail "--pool-disk: expected 1 GiB or more in $pool_disk"
}

make_pool_disk() {
  if [ "$dry" ]; then
    say "would format: $pool_disk with btrfs, and mount it at $pool_mount by $fstab"
    return
  fi
  if ! is_pool_disk; then
    has mkfs.btrfs && { grep -qw btrfs /proc/filesystems || modprobe -q btrfs; } ||
      fail "--pool-disk: this system has no btrfs, and $pool_disk is unchanged"
    say "Formatting $pool_disk for the storage pool"
    # Small tree nodes make commits cheaper, and a replica with larger sectors than its writer would reject reflinks.
    set --
    if [ "$(getconf PAGESIZE)" = 4096 ] || grep -qsw 4096 /sys/fs/btrfs/features/supported_sectorsizes; then
      set -- --sectorsize 4096 --nodesize 4096
    fi
    # Without --force, mkfs checks the disk once more. A second copy of the metadata would slow every commit down.
    quietly mkfs.btrfs --metadata single "$@" --label hivemind-pool "$pool_disk" ||
      fail "$pool_disk cannot be formatted"
    uuid=$(blkid --probe --output value --match-tag UUID "$pool_disk") || fail "$pool_disk has no UUID"
    mkdir -p "$pool_mount"
    quietly mount -t btrfs -o noatime "$pool_disk" "$pool_mount" || fail "$pool_disk cannot be mounted"
    # With nofail, the machine also boots when the disk has died. Its apps with volumes in the pool then wait.
    options=noatime,nofail,x-systemd.before=hivemind.service,x-systemd.device-timeout=20s
    printf '\nUUID=%s %s btrfs %s 0 0\n' "$uuid" "$pool_mount" "$options" >>"$fstab"
    if has_systemd; then quietly systemctl daemon-reload || warn "systemd has not read $fstab again"; fi
  fi
  grep -q '^pool_dir:' "$settings" || printf '\npool_dir: %s\n' "$pool_mount" >>"$settings"
}

offer_pool_disk() {
  has lsblk && has mkfs.btrfs && ! has_pool && ! has_setting 'pool.dir"?:' || return 0
  for disk in $(lsblk -bdnrpo NAME,TYPE,RO,RM,SIZE | awk '$2 == "disk" && !$3 && !$4 && $5 >= 2 ^ 30 { print $1 }'); do
    case $disk in /dev/zram*) continue ;; esac
    [ -z "$(explain_use "$disk")" ] || continue
    say "$disk is empty. Databases with copies commit faster on a disk of their own: before you create one, run this" \
      "command again with --pool-disk $disk."
    return
  done
}

# The API of this machine's node. The last login may have been at another one.
own_server() {
  "$folder/current/bin/python" -I -c '
import sys
from pathlib import Path
from hivemind.config import load
print(load({}, {}, Path(sys.argv[1])).own_url)' "$settings"
}

has_pool() { [ -L "$data/pool" ] || [ -e "$data/pool/pool.img" ] || [ -e "$data/pool/root/volumes" ]; }

uninstall() {
  [ -e "$link" ] || [ -d "$folder" ] || fail "$link does not exist: this script has not installed Hivemind here"
  if [ -z "$force" ] && is_active hivemind-swap.service; then
    fail "an upgrade of this machine is in progress: wait for it to finish, or use --force"
  fi
  end_swap
  # A program without the private interpreter may have lost the machine's Python.
  runs=1
  "$link" --version >/dev/null 2>&1 || runs=''
  if [ -z "$force" ] && is_active hivemind.service; then
    [ "$runs" ] ||
      fail "$link does not run, so this node cannot leave its cluster: install again to repair it, or use --force"
    # Its containers move to other nodes first.
    own=$(own_server) || fail "the address of this machine's node is unknown: mend $settings, or use --force"
    run "$link" leave --yes --server "$own" >&2 ||
      fail "this node has not left its cluster: see \`hivemind login\`, or use --force"
  elif [ -e "$data/identity" ]; then
    warn "this node does not leave its cluster, and its containers stay: see \`hivemind node rm\` on another node"
  fi
  if [ -e "$unit" ] && [ "$runs" ]; then
    run "$link" admin uninstall-service >/dev/null
  elif [ -e "$unit" ]; then
    if has_systemd; then quietly systemctl disable --now hivemind.service || fail "the service cannot be stopped"; fi
    run rm -f "$unit"
    if has_systemd; then run systemctl daemon-reload; fi
  fi
  run rm -rf "$link" "$folder"
  set -- "$data"
  if has_pool; then
    set --
    for entry in "$data"/* "$data"/.[!.]*; do [ "$entry" = "$data/pool" ] || set -- "$@" "$entry"; done
  fi
  if [ "$purge" ]; then run rm -rf "${settings%/*}" "$@"; fi
  if [ "$dry" ]; then
    return
  elif [ "$purge" ] && has_pool; then
    say "Hivemind is removed, with its settings and data. The volumes of its storage pool stay in $data/pool." \
      "To delete them, unmount $data/pool/root if it is mounted, and remove $(readlink -m "$data/pool")."
  elif [ "$purge" ]; then
    say "Hivemind is removed, with its settings and data."
  else
    say "Hivemind is removed. Its settings and data stay in ${settings%/*} and $data."
  fi
}

main "$@"
