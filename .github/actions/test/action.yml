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
    # A runner has 14 GB free for certain, and the build takes more with the tests' files.
    - name: Make room
      shell: bash
      run: sudo rm -rf /usr/local/lib/android /usr/share/dotnet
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
        sudo env "HOME=$HOME" "PATH=$PATH" "KEELSON_CI_CACHE=$HOME/keelson-ci" .ci/run "${arguments[@]}"
    - name: Take the files back from root
      if: always()
      shell: bash
      run: sudo chown -R "$USER" ~/.cargo ~/keelson-ci
    - uses: actions/upload-artifact@v4
      if: failure()
      with:
        name: logs-${{ github.job }}-${{ strategy.job-index }}
        path: ~/keelson-ci/target/test-logs
