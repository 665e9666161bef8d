name: Test
description: Runs .ci/run as root, with what earlier runs have compiled.

inputs:
  arguments:
    description: What deploy/test takes, such as "all" or the names of scenarios.
    default: ""

runs:
  using: composite
  steps:
    - name: Install Rust
      shell: bash
      run: |
        version=$(sed -n 's/^rust-version = "\(.*\)"/\1/p' Cargo.toml)
        rustup toolchain install "$version" --profile minimal --component clippy,rustfmt
        rustup default "$version"
    - uses: actions/setup-node@v4
      with:
        node-version-file: tests/ui/package.json
    # A runner has 14 GB free for certain, and the build takes more with the tests' files.
    - name: Make room
      shell: bash
      run: sudo rm -rf /usr/local/lib/android /usr/share/dotnet
    # A runner has no Debian mirror, from which deploy/test would take these.
    - name: Download containerd 2 and runc
      shell: bash
      env:
        GH_TOKEN: ${{ github.token }}
        CONTAINERD: 2.1.9
        RUNC: 1.3.6
      run: |
        mkdir "$RUNNER_TEMP/containerd-2" && cd "$RUNNER_TEMP/containerd-2"
        architecture=$(dpkg --print-architecture)
        archive=containerd-$CONTAINERD-linux-$architecture.tar.gz
        gh release download "v$CONTAINERD" --repo containerd/containerd --pattern "$archive" --pattern "$archive.sha256sum"
        gh release download "v$RUNC" --repo opencontainers/runc --pattern "runc.$architecture" --pattern runc.sha256sum
        sha256sum --check --ignore-missing "$archive.sha256sum" runc.sha256sum
        tar --extract --file "$archive"
        install "runc.$architecture" bin/runc
    # deploy/test installs upstream's control plane with it, for the scenarios of keelson import.
    - uses: mamba-org/setup-micromamba@v2
      if: inputs.arguments == 'all'
      with:
        init-shell: none
    - uses: actions/cache@v4
      with:
        path: |
          ~/.cargo/registry
          ~/keelson-ci
        key: build-${{ runner.arch }}-${{ github.sha }}
        restore-keys: build-${{ runner.arch }}-
    # The runner's home stays, because the toolchain is there.
    - name: Run the tests
      shell: bash
      env:
        ARGUMENTS: ${{ inputs.arguments }}
      run: |
        read -ra arguments <<<"$ARGUMENTS"
        sudo env "HOME=$HOME" "PATH=$PATH" "KEELSON_CI_CACHE=$HOME/keelson-ci" \
          "CONTAINERD_2=$RUNNER_TEMP/containerd-2/bin" .ci/run "${arguments[@]}"
    - name: Take the files back from root
      if: always()
      shell: bash
      run: sudo chown -R "$USER" ~/.cargo ~/keelson-ci
    - uses: actions/upload-artifact@v4
      if: failure()
      with:
        name: logs-${{ github.job }}-${{ strategy.job-index }}
        path: ~/keelson-ci/target/test-logs
