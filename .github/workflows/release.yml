name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  package:
    # The package needs at least the C library that it was built with, so this is the oldest runner.
    runs-on: ubuntu-22.04
    timeout-minutes: 300
    strategy:
      matrix:
        include:
          - {architecture: amd64, arguments: ""}
          # It is cross-compiled, and so cannot be trained.
          - {architecture: arm64, arguments: "--arch=arm64 dist"}
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - name: Check that the tag is the version
        run: grep -qxF "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
      # deploy/train merges the profile with the llvm-profdata of the compiler's LLVM, which rustup has and Ubuntu may not.
      - name: Install Rust
        run: |
          version=$(sed -n 's/^rust-version = "\(.*\)"/\1/p' Cargo.toml)
          rustup toolchain install "$version" --profile minimal --component llvm-tools
          rustup default "$version"
          llvm=$(rustc --version --verbose | sed -n 's/^LLVM version: \([0-9]*\).*/\1/p')
          sudo ln -sf "$(rustc --print target-libdir)/../bin/llvm-profdata" "/usr/local/bin/llvm-profdata-$llvm"
      - name: Build the packages
        run: sudo env "HOME=$HOME" "PATH=$PATH" deploy/package ${{ matrix.arguments }}
      - uses: actions/upload-artifact@v4
        with:
          name: packages-${{ matrix.architecture }}
          path: target/package/keelson*
          if-no-files-found: error

  publish:
    needs: package
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v4
        with:
          pattern: packages-*
          merge-multiple: true
      - name: Write the checksums
        run: sha256sum ./keelson* >SHA256SUMS
      - name: Create a draft release
        env:
          GH_TOKEN: ${{ github.token }}
        run: gh release create "$GITHUB_REF_NAME" --repo "$GITHUB_REPOSITORY" --draft --verify-tag --notes "See CHANGELOG.md." ./*
