# Functions for the other scripts: messages, system packages, and the virtual environment. To be sourced.
# shellcheck shell=bash

root=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
venv=$root/.venv
releases=locked

# With this setting, each of the hundreds of daemons and commands that a test run starts would compile all its modules,
# which takes 3 s of CPU.
unset PYTHONDONTWRITEBYTECODE

say() { printf '%s\n' "$*" >&2; }

fail() {
  say "error: $*"
  exit 1
}

# Runs a command, and shows its output only if it fails.
quietly() {
  local log status=0
  log=$(mktemp)
  "$@" >"$log" 2>&1 </dev/null || status=$?
  if [ "$status" -ne 0 ]; then
    say "failed ($status): $*"
    tail -n 40 "$log" >&2
  fi
  rm -f "$log"
  return "$status"
}

can_apt_install() { [ "$(id -u)" -eq 0 ] && command -v apt-get >/dev/null; }

has_package() { dpkg-query -W -f '${Status}' "$1" 2>/dev/null | grep -q ' installed$'; }

apt_install() {
  say "installing: $*"
  export DEBIAN_FRONTEND=noninteractive
  quietly apt-get update && quietly apt-get install -y --no-install-recommends "$@"
}

# Installs Go if it is missing and can be installed. Fails if Go is not available.
ensure_go() {
  command -v go >/dev/null || { can_apt_install && apt_install golang-go; }
}

# Sets $trivy to the path of Trivy: the installed one, or else conda-forge's, where micromamba can install it. Fails if
# there is none.
ensure_trivy() {
  local place=$root/.venv-trivy
  trivy=$(command -v trivy) && return
  trivy=$place/bin/trivy
  [ -x "$trivy" ] && return
  command -v micromamba >/dev/null || return
  say "installing Trivy into $place"
  quietly micromamba create --yes --quiet --prefix "$place" --channel conda-forge trivy=0.70
}

# Sets $traefik to the path of conda-forge's Traefik, where micromamba can install it. Fails otherwise.
ensure_traefik() {
  local place=$root/.venv-traefik
  traefik=$place/bin/traefik
  [ -x "$traefik" ] && return
  command -v micromamba >/dev/null || return
  say "installing Traefik into $place"
  quietly micromamba create --yes --quiet --prefix "$place" --channel conda-forge traefik=3.7
}

# Sets $gitea to the path of conda-forge's Gitea, where micromamba can install it. Fails otherwise.
ensure_gitea() {
  local place=$root/.venv-gitea
  gitea=$place/bin/gitea
  [ -x "$gitea" ] && return
  command -v micromamba >/dev/null || return
  say "installing Gitea into $place"
  quietly micromamba create --yes --quiet --prefix "$place" --channel conda-forge gitea=1.25
}

# Sets $compose to the path of conda-forge's docker compose, where micromamba can install it. Fails otherwise.
ensure_compose() {
  local place=$root/.venv-compose
  compose=$place/bin/docker-compose
  [ -x "$compose" ] && return
  command -v micromamba >/dev/null || return
  say "installing docker compose into $place"
  quietly micromamba create --yes --quiet --prefix "$place" --channel conda-forge docker-compose=5.5
}

# Installs Debian's Prometheus and Alertmanager, but not under systemd, which would start their services. Fails if they
# are not available.
ensure_prometheus() {
  command -v prometheus >/dev/null && command -v prometheus-alertmanager >/dev/null && return
  [ ! -d /run/systemd/system ] && can_apt_install && apt_install prometheus prometheus-alertmanager
}

# Installs qemu, for the soaks with virtual machines. Fails if it is not available.
ensure_qemu() {
  command -v qemu-system-x86_64 >/dev/null && command -v qemu-img >/dev/null && command -v mkfs.ext4 >/dev/null && return
  can_apt_install && apt_install qemu-system-x86 qemu-utils e2fsprogs
}

# Installs Git LFS. Fails if it is not available.
ensure_git_lfs() {
  command -v git-lfs >/dev/null || { can_apt_install && apt_install git-lfs; }
}

# Installs the programs of btrfs. Fails if they are not available.
ensure_btrfs() {
  command -v btrfs >/dev/null || { can_apt_install && apt_install btrfs-progs; }
}

# Installs keepalived, whose service does not start without a configuration. Fails if it is not available.
ensure_keepalived() {
  command -v keepalived >/dev/null || [ -x /usr/sbin/keepalived ] || { can_apt_install && apt_install keepalived; }
}

# Installs HAProxy, but not under systemd, which would start its service. Fails if it is not available.
ensure_haproxy() {
  command -v haproxy >/dev/null || [ -x /usr/sbin/haproxy ] ||
    { [ ! -d /run/systemd/system ] && can_apt_install && apt_install haproxy; }
}

# Installs the servers that tests run in containers, but not under systemd, which would start them. Fails if they are not
# available.
ensure_servers() {
  local missing=()
  command -v nginx >/dev/null || missing+=(nginx)
  command -v redis-server >/dev/null || missing+=(redis-server)
  [ -x /usr/bin/sqlite3 ] || missing+=(sqlite3)
  compgen -G '/usr/lib/postgresql/*/bin/postgres' >/dev/null || missing+=(postgresql)
  [ -x /usr/sbin/mariadbd ] || missing+=(mariadb-server)
  [ "${#missing[@]}" -eq 0 ] || { [ ! -d /run/systemd/system ] && can_apt_install && apt_install "${missing[@]}"; }
}

# Installs Chromium, for the tests of the dashboard. Fails if it is not available.
ensure_chromium() {
  command -v chromium >/dev/null || command -v chromium-browser >/dev/null || command -v google-chrome >/dev/null ||
    { can_apt_install && apt_install chromium; }
}

# Installs cloud-init, but not under systemd, which would run it at the next boot. Fails if it is not available.
ensure_cloud_init() {
  command -v cloud-init >/dev/null || { [ ! -d /run/systemd/system ] && can_apt_install && apt_install cloud-init; }
}

# Sets $tsc and $biome to TypeScript's compiler and to a linter, which check the dashboard's scripts. Fails without npm.
ensure_script_checks() {
  local releases="typescript@7.1.2 @biomejs/biome@2.6.11" place=$root/.venv-scripts
  tsc=$place/node_modules/.bin/tsc biome=$place/node_modules/.bin/biome
  [ "$(cat "$place/.installed" 2>/dev/null)" = "$releases" ] && return
  command -v npm >/dev/null || return
  say "installing TypeScript and Biome into $place"
  mkdir -p "$place"
  # shellcheck disable=SC2086
  quietly npm install --prefix "$place" --no-save --no-audit --no-fund $releases && printf '%s' "$releases" >"$place/.installed"
}

# Installs Pebble, an ACME server for tests. Fails if it is not available.
ensure_pebble() {
  command -v pebble >/dev/null || { can_apt_install && apt_install pebble; }
}

# Installs lego and the DNS server Knot, but not under systemd, which would start its service. Fails if they are not
# available.
ensure_lego() {
  command -v lego >/dev/null && { command -v knotd >/dev/null || [ -x /usr/sbin/knotd ]; } && return
  [ ! -d /run/systemd/system ] && can_apt_install && apt_install lego knot
}

find_python() {
  local candidate
  for candidate in python3.13 python3.12 python3.11 python3; do
    # Print the path, not the name: given a name, uv might download another Python.
    "$candidate" -c 'import sys; sys.version_info < (3, 11) and sys.exit(1); print(sys.executable)' 2>/dev/null &&
      return
  done
  fail "Python 3.11 or newer is missing; on Debian 12, Ubuntu 24.04 and later: apt install python3-venv"
}

make_venv() {
  local python version
  python=$(find_python) || return
  if command -v uv >/dev/null; then
    quietly uv venv --quiet --clear --python "$python" "$venv"
    return
  fi
  if ! "$python" -c 'import ensurepip, venv' 2>/dev/null; then
    version=$("$python" -c 'import sys; print("%d.%d" % sys.version_info[:2])')
    can_apt_install || fail "$python has no venv module; on Debian and Ubuntu: apt-get install python$version-venv"
    apt_install "python$version-venv" || fail "python$version-venv cannot be installed"
  fi
  quietly "$python" -m venv --clear "$venv"
}

# Creates the virtual environment and installs the project in it, or updates it after a change of pyproject.toml or
# scripts/requirements.txt.
#
# $releases selects the releases of the dependencies:
#   locked   those of scripts/requirements.txt, in .venv
#   program  the same, without those that only tests and checks need, which are 500 MB
#   newest   the newest ones, in .venv-newest
#   lowest   the oldest that pyproject.toml allows, in .venv-lowest
ensure_venv() {
  local stamp wanted installed
  case $releases in newest | lowest) venv=$root/.venv-$releases ;; esac
  stamp=$venv/.installed
  wanted=$(cat "$root/pyproject.toml" "$root/scripts/requirements.txt" | sha256sum | cut -d ' ' -f 1)
  installed=$(cat "$stamp" 2>/dev/null || true)
  if ! "$venv/bin/python" -c 'import sys; sys.exit(sys.version_info < (3, 11))' 2>/dev/null; then
    say "creating $venv"
    make_venv || fail "cannot create $venv"
  elif [ "$releases" != newest ] && [ "$installed" = "$wanted" ]; then
    return
  elif [ "$releases" = program ] && [ "$installed" = "program $wanted" ]; then
    return
  fi
  say "installing Hivemind and its dependencies into $venv"
  "install_$releases" || fail "installation failed"
  [ "$releases" != program ] || wanted="program $wanted"
  printf '%s\n' "$wanted" >"$stamp"
}

# Prints the releases of scripts/requirements.txt, as constraints for pip.
pins() { sed -n 's/ *\\$//; /^[a-zA-Z].*==/p' "$root/scripts/requirements.txt"; }

install_program() {
  pins >"$venv/pins" && pip_install --constraint "$venv/pins" -e "$root"
}

install_locked() {
  pip_install --require-hashes -r "$root/scripts/requirements.txt" &&
    pip_install --no-deps --no-build-isolation -e "$root"
}

install_newest() {
  if command -v uv >/dev/null; then
    pip_install --upgrade -e "$root[dev]"
  else
    pip_install --upgrade --upgrade-strategy eager -e "$root[dev]"
  fi
}

# Only uv can select the lowest releases.
install_lowest() {
  command -v uv >/dev/null || { pip_install uv && PATH=$venv/bin:$PATH; } || return
  pip_install --resolution lowest-direct -e "$root[dev]"
}

pip_install() {
  if command -v uv >/dev/null; then
    quietly uv pip install --quiet --compile-bytecode --python "$venv/bin/python" "$@"
  else
    quietly "$venv/bin/python" -m pip install --quiet "$@"
  fi
}

# Succeeds if an engine answers at the address (unix:///… or tcp://…).
engine_answers() {
  (cd "$root" && "$venv/bin/python" - "$1") <<'PYTHON'
import sys
from tests.support.engine_api import EngineApi
sys.exit(not EngineApi(sys.argv[1]).answers())
PYTHON
}
