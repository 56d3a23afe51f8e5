name: release
on:
  push:
    tags: ["v[0-9]*"]
permissions:
  contents: write
jobs:
  release:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0 # the version comes from the tag
      - uses: actions/setup-go@v6
        with:
          go-version-file: go.mod
      - run: make package
      - name: Build an image for each major version of PostgreSQL
        run: |
          for major in 15 16 17 18; do
            make image BASE="postgres:$major"
            docker save "quorate:$major" | gzip >"bin/package/quorate-image-$GITHUB_REF_NAME-postgres$major.tar.gz"
          done
      - name: Attach them to a draft of the release
        env:
          GH_TOKEN: ${{ github.token }}
        run: find bin/package -maxdepth 1 -type f -exec gh release create "$GITHUB_REF_NAME" --draft --verify-tag --notes 'See CHANGELOG.md.' {} +
