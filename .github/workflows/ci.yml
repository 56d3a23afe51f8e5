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
jobs:
  check:
    name: ${{ matrix.job }}
    runs-on: ubuntu-24.04
    # The gate is made for Debian 12, whose PostgreSQL is 15. Some tests mount file systems.
    container:
      image: golang:1.27-bookworm
      options: --init --privileged
    timeout-minutes: 90
    strategy:
      fail-fast: false
      matrix:
        job: [lint, test, cost, race, generated, long, versions]
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0 # test/upgrade builds the released commits
      - uses: ./.github/actions/prepare
      - run: .ci/run ${{ matrix.job }}
      - if: failure()
        uses: actions/upload-artifact@v4
        with:
          name: results-${{ matrix.job }}
          path: bin/results
          if-no-files-found: ignore
