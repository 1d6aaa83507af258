name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  build:
    strategy:
      matrix:
        include:
          - { arch: x86_64, runner: ubuntu-24.04 }
          - { arch: aarch64, runner: ubuntu-24.04-arm }
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 180
    env:
      ARCH: ${{ matrix.arch }}
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: broker/dist/release.sh check "$GITHUB_REF_NAME"
      # integration/setup.sh installs glibc 2.17 with micromamba.
      - uses: mamba-org/setup-micromamba@v2
      - run: rustup component add llvm-tools
      - run: make dist-portable-pgo dist-image
      - run: sudo --preserve-env env "PATH=$PATH" make portable-test image-test
      # The image that was tested is the one that is published.
      - run: docker save --output "target/portable/image-$ARCH.tar" "kelda:${GITHUB_REF_NAME#v}-$ARCH"
      - uses: actions/upload-artifact@v4
        with:
          name: ${{ matrix.arch }}
          path: target/portable

  mixed:
    needs: build
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v2
      - uses: actions/download-artifact@v5
        with:
          path: target/portable
          merge-multiple: true
      - run: sudo --preserve-env env "PATH=$PATH" make mixed-test

  publish:
    needs: mixed
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    permissions:
      contents: write
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v5
        with:
          path: target/portable
          merge-multiple: true
      - run: broker/dist/release.sh collect target/portable
      - name: Push the image
        if: vars.IMAGE_REPOSITORY != ''
        env:
          REPOSITORY: ${{ vars.IMAGE_REPOSITORY }}
          REGISTRY_USER: ${{ secrets.REGISTRY_USER }}
          REGISTRY_PASSWORD: ${{ secrets.REGISTRY_PASSWORD }}
        run: |
          for image in target/portable/image-*.tar; do docker load --input "$image"; done
          printenv REGISTRY_PASSWORD | docker login --username "$REGISTRY_USER" --password-stdin "${REPOSITORY%%/*}"
          broker/dist/release.sh push "$REPOSITORY"
      - name: Create the release
        env:
          GH_TOKEN: ${{ github.token }}
        run: >-
          gh release create "$GITHUB_REF_NAME" --verify-tag --title "Kelda ${GITHUB_REF_NAME#v}"
          --notes-file target/portable/notes.md target/portable/all/*
