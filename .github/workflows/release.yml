# Builds all packages for a tag, and attaches them to a draft release. It uploads to no registry.
name: Release

on:
  push:
    tags: ["v[0-9]*"]

permissions:
  contents: read

jobs:
  package:
    strategy:
      matrix:
        include:
          - runner: ubuntu-24.04
            formats: archive deb image chart wheels npm
          - runner: ubuntu-24.04-arm
            formats: archive deb image wheels
          - runner: macos-15
            formats: wheels
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: ./.github/actions/tools
      - name: Check that the packages have the tag's version
        run: |
          grep -Fx "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
          grep -F "\"version\": \"${GITHUB_REF_NAME#v}\"" crates/epoch-typescript/package.json
      - run: scripts/package --version "${GITHUB_REF_NAME#v}" --out dist ${{ matrix.formats }}
      - run: bash tests/scripts/wheels.sh dist
      - name: Name the image's architecture
        if: runner.os == 'Linux'
        run: mv dist/*-image.tar "dist/epochd-${GITHUB_REF_NAME#v}-image-$(uname -m).tar"
      - name: Package the Rust libraries
        if: matrix.runner == 'ubuntu-24.04'
        run: |
          cargo package --locked -p epoch-core -p epoch-proto -p epoch-os -p epoch-client -p epoch-lab -p epoch-guard
          cp target/package/*.crate dist
      - uses: actions/upload-artifact@v5
        with:
          name: ${{ matrix.runner }}
          path: dist
          if-no-files-found: error

  draft:
    needs: package
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v6
        with:
          merge-multiple: true
      - run: sha256sum epoch* >SHA256SUMS
      - run: gh release create "$GITHUB_REF_NAME" --draft --verify-tag --generate-notes epoch* SHA256SUMS
        env:
          GH_REPO: ${{ github.repository }}
          GH_TOKEN: ${{ github.token }}
