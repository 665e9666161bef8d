name: Nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  all:
    name: ${{ matrix.name }}
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 180
    strategy:
      fail-fast: false
      matrix:
        include:
          - {name: amd64, runner: ubuntu-24.04}
          - {name: arm64, runner: ubuntu-24.04-arm}
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: ./.github/actions/test
        with:
          arguments: all

  # tests/README.md says what each of these does.
  long:
    runs-on: ubuntu-24.04
    timeout-minutes: 340
    strategy:
      fail-fast: false
      matrix:
        scenarios:
          - thousand-power-cuts machine-power-cuts every-file-damaged
          - five-machines seeded-sequences chosen-sequences postgres-backups postgres-moves postgres-sized
          - hundred-rollouts twenty-failovers ipv6-alone ipv6-servers
          - slow-disk starved-cpu limits-tenfold
          - acme-interrupted-at-each-step acme-obstacles-and-shares
          - why-everything plan-against-reality history-against-reality random-kills
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: ./.github/actions/test
        with:
          arguments: ${{ matrix.scenarios }}

  guests:
    runs-on: ubuntu-24.04
    timeout-minutes: 240
    steps:
      # One scenario builds the last release from the history.
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0
          persist-credentials: false
      - uses: ./.github/actions/test
        with:
          arguments: guests

  # Advisories appear without any change here.
  dependencies:
    uses: ./.github/workflows/dependencies.yml
