name: Prepare
description: Installs Go, Node.js, and micromamba, which fetches Helm and other versions of PostgreSQL.
runs:
  using: composite
  steps:
    - run: git config --global --add safe.directory "$GITHUB_WORKSPACE" # a container runs as another user than the runner
      shell: bash
    - uses: actions/setup-go@v6
      with:
        go-version-file: go.mod
    - uses: actions/setup-node@v5
      with:
        node-version: 26
    - uses: mamba-org/setup-micromamba@v2
      with:
        init-shell: none
