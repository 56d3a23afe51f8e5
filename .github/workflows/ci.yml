name: ci
on:
  push:
    branches: [main]
  pull_request:
permissions:
  contents: read
concurrency:
  group: ci-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}
# The tests are made for Debian 12, whose PostgreSQL is 15. Some of them mount file systems.
jobs:
  gate:
    runs-on: ubuntu-24.04
    container:
      image: golang:1.27-bookworm
      options: --init --privileged
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0 # test/upgrade builds the released commits
      - uses: ./.github/actions/prepare
      - run: .ci/run
      - if: failure()
        uses: actions/upload-artifact@v4
        with:
          name: results-gate
          path: bin/results
          if-no-files-found: ignore
  long:
    name: ${{ matrix.part }}
    runs-on: ubuntu-24.04
    container:
      image: golang:1.27-bookworm
      options: --init --privileged
    timeout-minutes: 90
    strategy:
      fail-fast: false
      matrix:
        part: [backups, consumers, databases, faults, gateway, generated, leaders, operations, race, repairs, replication, security, shards, upgrades, versions]
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0
      - uses: ./.github/actions/prepare
      - run: |
          make setup
          newest=$(test/versions/fetch.sh 15)
          QUORATE_POSTGRES_BIN=$newest make test-long PART=${{ matrix.part }}
      - if: failure()
        uses: actions/upload-artifact@v4
        with:
          name: results-${{ matrix.part }}
          path: bin/results
          if-no-files-found: ignore
