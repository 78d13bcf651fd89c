# Runs `make test`, and all tests of each folder as a job of its own.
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
      python: ${{ steps.python.outputs.version }}
      targets: ${{ steps.read.outputs.targets }}
    steps:
      - uses: actions/checkout@v4
      - id: python
        name: Read the version of Python
        run: echo "version=$(cat .python-version)" >> "$GITHUB_OUTPUT"
      - id: read
        name: List the folders of tests
        shell: python
        run: |
          import json, os, pathlib

          folders = sorted({file.parts[1] for file in pathlib.Path("tests").rglob("test_*.py")})
          with open(os.environ["GITHUB_OUTPUT"], "a") as output:
              print(f"targets={json.dumps(['test', *(f'test-all FOLDERS=tests/{one}' for one in folders)])}", file=output)

  test:
    name: make ${{ matrix.target }}
    needs: list
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    # The tests install their servers themselves, on Debian 12 as root. They kill processes, so an init must reap those.
    # tests/network makes namespaces, which an ordinary container forbids.
    # Python comes with the image, because the builds of actions/setup-python need a newer C library than Debian 12 has.
    container:
      image: python:${{ needs.list.outputs.python }}-slim-bookworm
      options: --init --shm-size 1g ${{ matrix.target == 'test-all FOLDERS=tests/network' && '--privileged' || '' }}
    strategy:
      fail-fast: false
      matrix:
        target: ${{ fromJSON(needs.list.outputs.targets) }}
    steps:
      - name: Install the prerequisites
        run: |
          apt-get update
          apt-get install --yes --no-install-recommends bzip2 ca-certificates curl git iproute2 make procps
      - uses: actions/setup-java@v5
        with:
          distribution: temurin
          java-version: 25
      - name: Install Maven
        env:
          VERSION: 3.10.3
          SHA512: 7d3df2acfb4fd2a6e0e2bd19509e336484cc7c205e6c26bdba4cf5656a6513ee64d97e8de0350eb484b8e905c9b4b0058b9a14086293fed788599b593a3c16ff
        run: |
          archive=$RUNNER_TEMP/maven.tar.gz
          curl --fail --silent --show-error --location --retry 3 --output "$archive" \
            "https://archive.apache.org/dist/maven/maven-3/$VERSION/binaries/apache-maven-$VERSION-bin.tar.gz"
          echo "$SHA512  $archive" | sha512sum --check
          tar --extract --file "$archive" --directory /opt
          echo "/opt/apache-maven-$VERSION/bin" >> "$GITHUB_PATH"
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
          read -ra words <<< "$TARGET"
          make "${words[@]}"
