name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ci-${{ github.ref }}
  cancel-in-progress: true

jobs:
  ci:
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      # integration/setup.sh installs MinIO and the Kubernetes servers with micromamba.
      - uses: mamba-org/setup-micromamba@v2
      # The disk and network faults need root, and .ci/run fails if they are skipped.
      - run: sudo --preserve-env env "PATH=$PATH" "HOME=$HOME" .ci/run
