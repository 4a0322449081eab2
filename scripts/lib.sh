# Functions for the other scripts: messages, system packages, and the virtual environment. To be sourced.
# shellcheck shell=bash

root=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
venv=$root/.venv
locks=$root/scripts/locks
releases=locked
uv=() uv_variables=()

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

# Runs apt-get quietly, and waits while another program has one of its locks. DPkg::Lock::Timeout does not cover the
# locks of the lists and the downloads.
run_apt() {
  local output lock waited_s=0 limit_s=600
  until output=$(LANGUAGE=en quietly apt-get "$@" 2>&1); do
    lock=$(sed -n 's/^E: Could not get lock //p' <<<"$output")
    if [ -z "$lock" ] || [ "$waited_s" -ge "$limit_s" ]; then
      say "$output"
      return 1
    fi
    [ "$waited_s" -gt 0 ] || say "waiting up to $limit_s s for apt's lock $lock"
    waited_s=$((waited_s + 5))
    sleep 5
  done
}

apt_install() {
  say "installing: $*"
  export DEBIAN_FRONTEND=noninteractive
  [ -n "${APT_LISTS_ARE_FRESH-}" ] || run_apt update || return
  run_apt install -y --no-install-recommends "$@"
}

# Installs the packages of scripts/locks/NAME into the given folder .venv-NAME, unless it has them. Fails without npm.
ensure_npm_packages() {
  local place=$1 source=$locks/${1##*/.venv-}
  ! cmp -s "$source/package-lock.json" "$place/.installed" || return 0
  command -v npm >/dev/null || return
  say "installing the packages of $source into $place"
  mkdir -p "$place" && cp "$source"/package{,-lock}.json "$place" &&
    (cd "$place" && quietly npm ci --no-audit --no-fund) && cp "$source/package-lock.json" "$place/.installed"
}

# Sets $tsc and $biome to TypeScript's compiler and to a linter, which check the dashboard's scripts. Fails without npm.
ensure_script_checks() {
  local place=$root/.venv-scripts
  tsc=$place/node_modules/.bin/tsc biome=$place/node_modules/.bin/biome
  ensure_npm_packages "$place"
}

# Prints the path of the first of the given commands that is Python 3.MINOR or newer: find_python_among MINOR COMMAND…
find_python_among() {
  local minor=$1 candidate
  shift
  for candidate; do
    # Print the path, not the name: given a name, uv might download another Python.
    # Links are resolved, since other users and sealed test hosts may not reach those in a home folder, such as pyenv's.
    "$candidate" - "$minor" 2>/dev/null <<'PYTHON' && return
import os, ssl, sys
if sys.version_info < (3, int(sys.argv[1])):
    sys.exit(1)
if sys.argv[1] == "15":
    # A Python that was compiled on the machine may lack these.
    import compression.zstd, ctypes, sqlite3
print(os.path.realpath(sys.executable))
PYTHON
  done
  return 1
}

# Prints the path of a Python that can download the private interpreter.
find_any_python() { find_python_among 11 python3 python3.15 python3.14 python3.13 python3.12 python3.11; }

# Prints the folder of the private interpreter in the user's cache, and downloads it first if necessary.
find_private_interpreter() {
  local python status=0 downloader=$root/hivemind/installation/interpreter.py
  python=$(find_any_python) ||
    fail "Python 3.11 or newer is missing; on Debian 12, Ubuntu 24.04 and later: apt install python3-venv"
  "$python" -I "$downloader" || status=$?
  # This status is NEEDS_PIP.
  [ "$status" -eq 3 ] && can_apt_install || return "$status"
  apt_install "$(basename "$python")-venv" && "$python" -I "$downloader"
}

# Prints the path of the machine's Python 3.15, or else of the private one.
find_python() {
  local folder
  find_python_among 15 python3.15 python3 && return
  folder=$(find_private_interpreter) || fail "Python 3.15 is missing: install it, or remove the cause above"
  echo "$folder/bin/python3"
}

# Installs Python's module `venv`, if it is missing and needed.
ensure_venv_module() {
  local python version
  python=$(find_python) || return
  if command -v uv >/dev/null || "$python" -c 'import ensurepip, venv' 2>/dev/null; then return; fi
  version=$("$python" -c 'import sys; print("%d.%d" % sys.version_info[:2])')
  can_apt_install || fail "$python has no venv module; on Debian and Ubuntu: apt-get install python$version-venv"
  apt_install "python$version-venv" || fail "python$version-venv cannot be installed"
}

make_venv() {
  local python
  python=$(find_python) && ensure_venv_module || return
  uv=() uv_variables=()
  if command -v uv >/dev/null; then
    quietly uv venv --quiet --clear --python "$python" "$venv"
  else
    quietly "$python" -m venv --clear --without-pip "$venv" && quietly add_pip
  fi
}

# Unpacks Python's own wheel of pip into $venv. `ensurepip` takes 5 s, to compile all of it and of setuptools.
add_pip() {
  "$venv/bin/python" - <<'PYTHON'
import ensurepip, pathlib, sysconfig, zipfile
folders = sysconfig.get_config_var("WHEEL_PKG_DIR"), f"{ensurepip.__path__[0]}/_bundled"
name = f"pip-{ensurepip.version()}-*.whl"
if wheels := [wheel for folder in folders if folder for wheel in pathlib.Path(folder).glob(name)]:
    zipfile.ZipFile(wheels[0]).extractall(sysconfig.get_path("purelib"))
else:
    ensurepip.bootstrap()
PYTHON
}

# Creates the virtual environment and installs the project in it, or updates it after a change of pyproject.toml or
# a lock file.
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
  wanted=$(cat "$root/pyproject.toml" "$root/scripts/requirements.txt" "$locks"/{build,program}.txt | sha256sum | cut -d ' ' -f 1)
  installed=$(cat "$stamp" 2>/dev/null || true)
  if ! "$venv/bin/python" -c 'import sys; sys.exit(sys.version_info < (3, 15))' 2>/dev/null; then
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

# Installs the releases of a lock file, and checks their hashes: install_hashed [OPTION…] -r FILE
#
# An isolated build would download its back end without hashes, so `install_build_tools` must precede any build.
# A constraint from the environment or from pip's settings has nothing left to select, and the installers reject one that
# is a range.
install_hashed() {
  local -x PIP_CONSTRAINT=/dev/null UV_CONSTRAINT=/dev/null
  pip_install "$@" --require-hashes --no-deps --no-build-isolation
}

# Installs Hivemind from a folder or a wheel, and downloads nothing: install_project [OPTION…] PATH
install_project() {
  local -x PIP_CONSTRAINT=/dev/null UV_CONSTRAINT=/dev/null
  pip_install "$@" --no-deps --no-build-isolation
}

install_build_tools() { install_hashed --no-compile -r "$locks/build.txt"; }

# Installs the libraries of the tests that have no wheel for the newest Pythons, and therefore need a compiler.
ensure_compiled_libraries() {
  ! "$venv/bin/python" -c 'import immutables, thriftpy2' 2>/dev/null || return 0
  say "compiling immutables and thriftpy2"
  # Optimization and debug information take most of the compiler's time, and the tests use these libraries little.
  install_hashed --no-compile -r "$locks/cython.txt" && CFLAGS='-O0 -g0' install_hashed -r "$locks/compiled.txt" ||
    fail "immutables and thriftpy2 cannot be installed; they need a C compiler and Python's headers"
}

# Installs the program's libraries, and then Hivemind itself: install_with_libraries [-e] FOLDER
install_with_libraries() {
  install_build_tools && install_hashed --no-compile -r "$locks/program.txt" && install_project --no-compile "$@"
}

# Installs Hivemind and its libraries into a folder: install_into FOLDER WHEEL_OR_FOLDER
install_into() {
  # Copies, not links to the cache: `tar` refuses files that get another link meanwhile.
  local -x UV_LINK_MODE=copy
  local options=(--no-compile --target "$1")
  install_build_tools && install_hashed "${options[@]}" -r "$locks/program.txt" && install_project "${options[@]}" "$2"
}

# A daemon uses nearly all of Hivemind's modules, which are compiled meanwhile, but only a third of the libraries'.
install_program() {
  local compiling status=0
  (cd "$root" && exec "$venv/bin/python" -m compileall -q hivemind membership consensus runtime api) >&2 &
  compiling=$!
  install_with_libraries -e "$root" || status=$?
  wait "$compiling" || say "not all modules are compiled"
  return "$status"
}

install_locked() {
  install_build_tools && install_hashed -r "$root/scripts/requirements.txt" && install_project -e "$root"
}

install_newest() {
  if find_uv; then
    pip_install --upgrade -e "$root[dev]"
  else
    pip_install --upgrade --upgrade-strategy eager -e "$root[dev]"
  fi
}

# Only uv can select the lowest releases.
install_lowest() {
  ensure_uv && pip_install --resolution lowest-direct -e "$root[dev]"
}

# Installs the pinned uv into $venv, with pip.
bootstrap_uv() {
  PIP_CONSTRAINT=/dev/null "$venv/bin/python" -m pip install --quiet --no-compile --only-binary uv \
    --require-hashes -r "$locks/uv.txt"
}

# Sets $uv like `find_uv`, even if uv would not follow a setting of pip.
ensure_uv() { find_uv || { quietly bootstrap_uv && uv=("$venv/bin/uv" pip install); }; }

# Sets $uv to the command that installs by uv, which takes an eighth of pip's time. Without a uv of the user's, it gets
# one for $venv, and passes pip's sources on to it. Fails if pip has a setting that uv would not follow.
find_uv() {
  local key value settings listed flags=(--index-strategy unsafe-best-match) variables=()
  [ "${#uv[@]}" -eq 0 ] || return 0
  if command -v uv >/dev/null; then
    uv=(uv pip install)
    return
  fi
  settings=$("$venv/bin/python" -m pip config list 2>/dev/null) || return
  # Variables are listed first, and override the files.
  listed=$(grep -v '^:env:' <<<"$settings" || true; grep '^:env:' <<<"$settings" || true)
  while IFS='=' read -r key value; do
    value=${value#\'} value=${value%\'} value=${value//\\n/ }
    case ${key##*.} in
      '' | *timeout | retries | *cache-dir | disable-pip-version-check | root-user-action | break-system-packages) ;;
      index-url) variables+=("UV_DEFAULT_INDEX=$value") ;;
      extra-index-url) variables+=("UV_EXTRA_INDEX_URL=$value") ;;
      find-links) variables+=("UV_FIND_LINKS=${value// /,}") ;;
      constraint) variables+=("UV_CONSTRAINT=$value") ;;
      cert) variables+=("SSL_CERT_FILE=$value") ;;
      no-index) case ${value,,} in 1 | true | yes | on) flags+=(--no-index) ;; *) return 1 ;; esac ;;
      *) return 1 ;;
    esac
  done <<<"$listed"
  bootstrap_uv >/dev/null 2>&1 || return
  uv_variables=("${variables[@]}") uv=("$venv/bin/uv" pip install "${flags[@]}")
}

# The variables stay out of the command line, since the address of an index may have a password.
run_uv() (
  for variable in "${uv_variables[@]}"; do export "${variable?}"; done
  exec "${uv[@]}" --quiet --python "$venv/bin/python" "$@"
)

# Installs with uv, or else with pip. Prints their errors only if both fail.
pip_install() {
  local compile=(--compile-bytecode) uv_error=
  [ "$1" != --no-compile ] || compile=()
  if find_uv; then
    uv_error=$(quietly run_uv "${compile[@]}" "$@" 2>&1) && return
  fi
  # pip may still succeed, with a certificate or a proxy that only it knows. It does not know the indexes of the user's uv.
  [ "${uv[0]-}" != uv ] && quietly "$venv/bin/python" -m pip install --quiet --use-pep517 "$@" && return
  [ -z "$uv_error" ] || say "$uv_error"
  return 1
}

# Succeeds if an engine answers at the address (unix:///… or tcp://…).
engine_answers() {
  (cd "$root" && "$venv/bin/python" - "$1") <<'PYTHON'
import sys
from tests.support.engine_api import EngineApi
sys.exit(not EngineApi(sys.argv[1]).answers())
PYTHON
}
