# A private Docker engine for one test run, independent of other engines on this machine. To be sourced after lib.sh.
# shellcheck shell=bash disable=SC2154

engine_dir=
engine_pid=
engine_bridge=

# Starts the engine and sets $engine_host to its address. If that fails, cleans up and returns 1.
start_private_engine() {
  local number engine settings programs
  # The same Docker and image store as in the lab.
  engine=$(cd "$root" && "$venv/bin/python" -m tests.lab.engines) || return 1
  programs=$(sed -n 2p <<<"$engine")
  engine_dir=$(mktemp -d "${TMPDIR:-/tmp}/hivemind-engine.XXXXXX")
  engine_host=unix://$engine_dir/docker.sock
  for number in $(seq 200 250 | shuf); do
    ip -o route show to match "10.$number.0.1" | grep -v '^default' | grep -q . || break
  done
  # The engine has its own bridge and sets no iptables rules, so it does not interfere with another engine.
  engine_bridge=hmt$number
  ip link add "$engine_bridge" type bridge &&
    ip addr add "10.$number.0.1/24" dev "$engine_bridge" &&
    ip link set "$engine_bridge" up || { stop_private_engine; return 1; }
  for settings in "$(sed -n 1p <<<"$engine")" '{"storage-driver": "vfs"}'; do
    echo "$settings" >"$engine_dir/daemon.json"
    # With the containerd store, BuildKit asks Docker Hub even about local images. The dead proxy keeps that on loopback.
    HTTPS_PROXY=http://127.0.0.1:1 NO_PROXY=10.0.0.0/8 \
      PATH=${programs:+$programs:}$PATH setsid dockerd --host "$engine_host" --data-root "$engine_dir/data" --exec-root "$engine_dir/exec" \
      --pidfile "$engine_dir/docker.pid" --config-file "$engine_dir/daemon.json" \
      --bridge "$engine_bridge" --default-address-pool "base=10.$number.128.0/17,size=24" \
      --iptables=false --ip6tables=false --ip-forward=false --ip-masq=false \
      >"$engine_dir/dockerd.log" 2>&1 </dev/null &
    engine_pid=$!
    wait_for_private_engine && return
    end_private_engine
  done
  say "the private engine did not start:"
  tail -n 15 "$engine_dir/dockerd.log" >&2
  stop_private_engine
  return 1
}

wait_for_private_engine() {
  local deadline=$((SECONDS + 60))
  while [ "$SECONDS" -lt "$deadline" ] && kill -0 "$engine_pid" 2>/dev/null; do
    [ -S "$engine_dir/docker.sock" ] && engine_answers "$engine_host" && return
    sleep 0.2
  done
  return 1
}

end_private_engine() {
  local pid deadline=$((SECONDS + 30))
  [ -n "$engine_pid" ] || return 0
  pid=$(cat "$engine_dir/exec/containerd/containerd.pid" 2>/dev/null || true)
  kill -TERM "$engine_pid" 2>/dev/null || true
  while kill -0 "$engine_pid" 2>/dev/null; do
    [ "$SECONDS" -lt "$deadline" ] || kill -KILL "$engine_pid" 2>/dev/null || true
    sleep 0.1
  done
  wait "$engine_pid" 2>/dev/null || true
  engine_pid=
  if [ -n "$pid" ] && [ "$(cat "/proc/$pid/comm" 2>/dev/null)" = containerd ]; then
    kill -KILL "$pid" 2>/dev/null || true
  fi
}

remove_private_containers() {
  (cd "$root" && "$venv/bin/python" - "$engine_host") <<'PYTHON'
import sys
from tests.support.engine_api import EngineApi
EngineApi(sys.argv[1]).remove_containers({})
PYTHON
}

# Stops the engine and removes its containers, directories and bridge.
stop_private_engine() {
  local mount
  [ -n "$engine_dir" ] || return 0
  if [ -n "$engine_pid" ]; then
    remove_private_containers >/dev/null 2>&1 || say "could not remove all containers of the private engine"
    end_private_engine
  fi
  ip link del "$engine_bridge" 2>/dev/null || true
  awk -v top="$engine_dir/" 'index($2, top) == 1 { print $2 }' /proc/self/mounts | sort -r |
    while read -r mount; do umount -l "$mount" || true; done
  rm -rf "$engine_dir"
  engine_dir=
}
