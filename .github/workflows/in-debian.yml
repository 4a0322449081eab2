# Runs a command as root on a bare Debian without systemd, where the tests may install servers and start engines.
name: In Debian

on:
  workflow_call:
    inputs:
      command:
        required: true
        type: string
      minutes:
        required: true
        type: number

permissions:
  contents: read

jobs:
  run:
    runs-on: ubuntu-24.04
    timeout-minutes: ${{ inputs.minutes }}
    container:
      image: debian:12
      # An engine's overlay file systems cannot lie on the container's own, and pools need the host's loop devices.
      options: --privileged --cgroupns host --volume /tmp --volume /dev:/dev --volume /lib/modules:/lib/modules:ro
    steps:
      - run: apt-get update && apt-get install -y --no-install-recommends bzip2 ca-certificates curl git kmod npm python3-venv
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0
      - uses: mamba-org/setup-micromamba@v2
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: ${{ inputs.command }}
