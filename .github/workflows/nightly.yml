name: nightly
on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:
permissions:
  contents: read
jobs:
  test-release:
    runs-on: ubuntu-24.04
    container:
      image: golang:1.26-bookworm
      options: --init --privileged
    timeout-minutes: 360
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0
      - uses: ./.github/actions/prepare
      # No source of packages that the tests use has PostgreSQL 19.
      - run: make test-release VERSIONS='16 17 18'
      - if: failure()
        uses: actions/upload-artifact@v4
        with:
          name: results
          path: bin/results
          if-no-files-found: ignore
