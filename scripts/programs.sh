# The programs that the full suite and the soaks run, and their installation. To be sourced after lib.sh.
# shellcheck shell=bash disable=SC2154

# Each line: the first tier that needs it; a program; its Debian packages; and "service" if systemd would start them.
debian_programs='
full dockerd docker.io,containerd,runc
full docker-registry docker-registry
full iptables iptables
full nft nftables
full ip iproute2
full unshare util-linux
full tini tini
full - busybox-static
full curl curl
full jq jq
full debootstrap debootstrap
full gcc gcc
full - libc6-dev
full - locales
full - tzdata
full - libnetfilter-queue-dev
full dig bind9-dnsutils
full - wireguard-go
full wg wireguard-tools
full patchelf patchelf
full ssh-keygen openssh-client
full go golang-go
full npm npm
full chromium,chromium-browser,google-chrome chromium
full keepalived keepalived
full btrfs btrfs-progs
full git-lfs git-lfs
full pebble pebble
full lego lego
full sqlite3 sqlite3
full restic restic
full faketime faketime
full systemd-analyze systemd
full cloud-init cloud-init service
full haproxy haproxy service
full knotd knot service
full mariadbd mariadb-server service
full nginx nginx service
full pg_ctlcluster postgresql service
full prometheus prometheus service
full prometheus-alertmanager prometheus-alertmanager service
full redis-server redis-server service
virtual qemu-system-x86_64 qemu-system-x86
virtual qemu-img qemu-utils
virtual mkfs.ext4 e2fsprogs
'
# Each line: the first tier that needs it; the name of its folder and variable; its package at conda-forge; and
# its program, if that is not named as the package.
conda_programs='
full trivy trivy=0.70
full gitea gitea=1.25
full hugo hugo=0.161
full sops go-sops=3.13 sops
full buildx docker-buildx=0.34
full postgres18 postgresql=18 postgres
soak postgres14 postgresql=14 postgres
soak traefik traefik=3.7
soak garage garage=2.2
soak minio minio-server minio
soak mc minio-client mc
soak rclone rclone
soak compose docker-compose=5.5
'

# Prints the lines of a table that the tier needs, without their first column.
select_programs() { awk -v tier="$1" '$1 == "full" || $1 == tier { $1 = ""; print }' <<<"$2"; }

# Succeeds if one of the programs, separated by commas, is there. For "-", the package itself must be installed.
has_program() {
  local name
  [ "$1" != - ] || { has_package "$2"; return; }
  for name in ${1//,/ }; do
    PATH=$PATH:/usr/sbin:/sbin command -v "$name" >/dev/null && return
  done
  return 1
}

# Says what the tier lacks, and then installs that where it can. Sets HIVEMIND_TEST_… for conda-forge's programs.
# Tests whose programs are still missing are left out, and named at the end of the run.
ensure_programs() {
  local program packages service name release variable debian=() services=() conda=()
  while read -r program packages service; do
    if has_program "$program" "$packages"; then
      continue
    elif [ -n "$service" ] && [ -d /run/systemd/system ]; then
      services+=("$packages")
    else
      # shellcheck disable=SC2206
      debian+=(${packages//,/ })
    fi
  done < <(select_programs "$1" "$debian_programs")
  while read -r name release program; do
    variable=HIVEMIND_TEST_${name^^}
    [ -z "${!variable:-}" ] || continue
    export "$variable=$root/.venv-$name/bin/${program:-${release%=*}}"
    [ -x "${!variable}" ] || conda+=("$name $release")
  done < <(select_programs "$1" "$conda_programs")

  [ "${#services[@]}" -eq 0 ] || say "not installed, because systemd would start their services: ${services[*]}"
  if [ "${#debian[@]}" -gt 0 ] && ! can_apt_install; then
    say "not installed, because that needs root and apt: ${debian[*]}"
    debian=()
  fi
  if [ "${#conda[@]}" -gt 0 ] && ! command -v micromamba >/dev/null; then
    say "not installed, because that needs micromamba: ${conda[*]#* }"
    conda=()
  fi
  [ "${#debian[@]}" -eq 0 ] || say "This installs system-wide, with apt: ${debian[*]}"
  [ "${#conda[@]}" -eq 0 ] || say "This installs from conda-forge, into $root/.venv-*: ${conda[*]#* }"
  if [ $((${#debian[@]} + ${#conda[@]})) -gt 0 ] && [ -t 0 ] && [ -t 2 ]; then
    read -r -p "Go on? [Y/n] " name
    [[ ${name:-y} == [yY]* ]] || fail "nothing was installed"
  fi

  if [ "${#debian[@]}" -gt 0 ]; then
    apt_install "${debian[@]}" || fail "these packages cannot be installed"
  fi
  # Only some releases have these packages. The tests prefer the headless shell to the whole browser.
  for name in docker:docker-cli chromium-headless-shell:chromium-headless-shell; do
    program=${name%:*} packages=${name#*:}
    if ! command -v "$program" >/dev/null && can_apt_install && apt-cache show "$packages" >/dev/null 2>&1; then
      apt_install "$packages" || fail "$packages cannot be installed"
    fi
  done
  for program in "${conda[@]}"; do
    read -r name release <<<"$program"
    quietly micromamba create --yes --quiet --prefix "$root/.venv-$name" --channel conda-forge "$release" ||
      fail "$release cannot be installed"
  done
  if command -v npm >/dev/null; then
    # The tools of tests/clients that generate a TypeScript client. The generator needs TypeScript 5.
    ensure_npm_packages "$root/.venv-typescript" || fail "the packages of scripts/locks/typescript cannot be installed"
  fi
}
