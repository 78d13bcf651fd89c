# Runs the gate, and every area of the test suite as a job of its own.
name: test

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  list:
    runs-on: ubuntu-24.04
    outputs:
      targets: ${{ steps.read.outputs.targets }}
    steps:
      - uses: actions/checkout@v4
      - id: read
        name: List the gate and the areas
        shell: python
        run: |
          import json, os, tomllib

          with open("tests/runs/areas.toml", "rb") as file:
              areas = [*tomllib.load(file)["areas"], "alone"]
          with open("releases.toml", "rb") as file:
              areas += [f"release-{one['commit']}" for one in tomllib.load(file)["releases"][:-1]]
          with open(os.environ["GITHUB_OUTPUT"], "a") as output:
              print(f"targets={json.dumps(['test', *(f'test-{area}' for area in areas)])}", file=output)

  test:
    name: make ${{ matrix.target }}
    needs: list
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    # The tests install their servers themselves, on Debian 12 as root. They kill processes, so an init must reap those.
    # The area `network` makes namespaces, which an ordinary container forbids.
    container:
      image: debian:12
      options: --init --shm-size 1g ${{ matrix.target == 'test-network' && '--privileged' || '' }}
    strategy:
      fail-fast: false
      matrix:
        target: ${{ fromJSON(needs.list.outputs.targets) }}
    steps:
      - name: Install the prerequisites
        run: |
          apt-get update
          apt-get install --yes --no-install-recommends \
            bzip2 ca-certificates curl git iproute2 make maven openjdk-17-jdk-headless procps python3 python3-venv
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0  # the tests of upgrades run earlier releases
      - uses: mamba-org/setup-micromamba@v2  # for RabbitMQ 4
        with:
          init-shell: none
      - name: Test
        env:
          TARGET: ${{ matrix.target }}
        run: |
          git config --global --add safe.directory "$GITHUB_WORKSPACE"
          make "$TARGET"
