name: nightly
on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:
permissions:
  contents: read
jobs:
  check:
    name: ${{ matrix.target }}
    strategy:
      fail-fast: false
      matrix:
        include:
          # A job may take six hours, which is too short for both. No source of packages that the tests use has PostgreSQL 19.
          - target: test-release WITHOUT=mutants VERSIONS='16 17 18'
          - target: chaos-mutants
          - target: explore
          # These four draw new seeds each night.
          - target: sim
          - target: chaos
          - target: soak
          - target: fuzz
          - target: vulncheck
          - target: test-package
            packages: debootstrap
          - target: test-alerts
            packages: prometheus
    runs-on: ubuntu-24.04
    container:
      image: golang:1.27-bookworm
      options: --init --privileged
    timeout-minutes: 360
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0
      - uses: ./.github/actions/prepare
      - if: matrix.packages
        run: apt-get update -q && apt-get install -y -q --no-install-recommends ${{ matrix.packages }}
      - run: make ${{ matrix.target }}
      - if: failure()
        uses: actions/upload-artifact@v4
        with:
          name: results-${{ strategy.job-index }}
          path: bin/results
          if-no-files-found: ignore
