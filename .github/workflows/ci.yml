name: CI

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "17 3 * * 1"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  # The README's test command with Ubuntu's Python, as an ordinary user.
  default:
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v4
        with:
          # The tests run the released versions from the history.
          fetch-depth: 0
      - run: ./scripts/test

  latest:
    needs: default
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0
      - uses: actions/setup-python@v5
        with:
          python-version: "3.15"
      - uses: actions/setup-node@v4
        with:
          node-version: "26"
      - run: ./scripts/test --unit
      - run: ./scripts/check

  gate:
    needs: default
    strategy:
      fail-fast: false
      matrix:
        command:
          - .ci/run
          - .ci/bare
    uses: ./.github/workflows/in-debian.yml
    with:
      command: ${{ matrix.command }}
      minutes: 90

  newest:
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0
      - run: .ci/newest

  # In parts, because a job may take six hours at most.
  soaks:
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    strategy:
      fail-fast: false
      matrix:
        arguments:
          - --real --require-all
          - --soak tests/e2e --ignore tests/e2e/test_machines.py
          - --soak tests/e2e/test_machines.py tests/compared
          - --soak --ignore tests/e2e --ignore tests/compared
          - --virtual
    uses: ./.github/workflows/in-debian.yml
    with:
      command: ./scripts/test ${{ matrix.arguments }}
      minutes: 355
