# Stands before each preset, which defines these functions in POSIX shell, for dash, busybox and bash:
#
#   dump      prints the dump
#   prepare   fails if a restore cannot succeed, and brings the data to the volume, which is then copied for an undo
#   restore   loads the dump from its input
#   repair    cleans up after a restore that has failed or was cut off
#
# Passwords reach programs only in their environment or input: every user of the node can read command lines.
set -e

fail() {
  printf '%s\n' "$*" >&2
  exit 1
}

# The node shows this line to the user, although the command succeeds.
warn() { printf 'hivemind-warning: %s\n' "$*" >&2; }

# Prints the first of these variables that is set, or the file that its variant with _FILE names.
setting() {
  for name; do
    eval "value=\${$name:-} file=\${${name}_FILE:-}"
    if [ -n "$value" ]; then printf %s "$value"; return; fi
    if [ -n "$file" ]; then cat "$file"; return; fi
  done
}

# Prints the first of these programs that the container has.
program() {
  for name; do
    if command -v "$name" >/dev/null; then echo "$name"; return; fi
  done
  fail "the container has none of these programs: $*"
}

# Waits up to a minute until the function $1 succeeds, because the server may be starting or making its first database.
# After that, the next request reports what is wrong.
await() {
  tries=60
  until "$1" || [ $((tries -= 1)) = 0 ]; do sleep 1; done
}
