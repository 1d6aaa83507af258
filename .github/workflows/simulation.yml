name: Simulation

on:
  schedule:
    - cron: "43 1 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  new-seeds:
    strategy:
      fail-fast: false
      matrix:
        include:
          - targets: sim
            count: 200
          # A seed of these takes milliseconds.
          - targets: sim-storage sim-groups sim-quorum
            count: 10000
    runs-on: ubuntu-24.04
    timeout-minutes: 300
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      # Each run has its own range, above the seeds that campaigns by hand use.
      - run: |
          first=$((1000000 + GITHUB_RUN_NUMBER * 10000))
          make --keep-going ${{ matrix.targets }} SEEDS="$first-$((first + ${{ matrix.count }}))"

  planted-faults:
    runs-on: ubuntu-24.04
    timeout-minutes: 300
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: make sim-mutations
