# NOT YET RUN: this workflow has been checked only with actionlint, and gcache has never been built for arm64.
#
# A tag vVERSION runs the tests, builds packages and images, pushes the images and drafts a release. A manual run
# publishes nothing.
name: Release

on:
  push:
    tags: ["v*"]
  workflow_dispatch:

permissions:
  contents: read

defaults:
  run:
    shell: bash

jobs:
  test:
    name: Test
    uses: ./.github/workflows/test.yml

  advisories:
    name: Advisories
    uses: ./.github/workflows/advisories.yml

  check:
    name: Version
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - name: Compare the tag with Cargo.toml
        if: github.event_name == 'push'
        run: |
          version=$(sed -n '0,/^version = /s/^version = "\(.*\)"/\1/p' Cargo.toml)
          if [ "$GITHUB_REF_NAME" != "v$version" ]; then
            echo "::error::tag $GITHUB_REF_NAME does not match version $version in Cargo.toml"
            exit 1
          fi

  build:
    name: Build (${{ matrix.arch }})
    strategy:
      matrix:
        include:
          - { arch: amd64, runner: ubuntu-24.04 }
          - { arch: arm64, runner: ubuntu-24.04-arm }
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 120
    container:
      # Packages need the libraries of the system that builds them, so this is the oldest supported Debian.
      image: rust:1.100-bookworm
      # Buildah creates namespaces and mounts.
      options: --privileged
    steps:
      - uses: actions/checkout@v6
        with:
          # The package version counts the commits.
          fetch-depth: 0
          persist-credentials: false
      - name: Trust the checkout, which belongs to the runner's user
        run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: ./justw dist
      - run: ./justw image
      - uses: actions/upload-artifact@v7
        with:
          name: gcache-${{ matrix.arch }}
          path: |
            target/packages/
            target/image/gcache.tar
          if-no-files-found: error

  install:
    name: Install (${{ matrix.arch }})
    needs: build
    strategy:
      matrix:
        include:
          - { arch: amd64, runner: ubuntu-24.04 }
          - { arch: arm64, runner: ubuntu-24.04-arm }
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v8
        with:
          name: gcache-${{ matrix.arch }}
          path: target
      - name: Serve rows with the deb on Debian 12
        run: |
          docker run --rm --init --env DEBIAN_FRONTEND=noninteractive \
            --volume "$PWD/target/packages:/packages:ro" --volume "$PWD/tests:/tests:ro" debian:12 sh -ec '
              apt-get update
              apt-get install --yes --no-install-recommends /packages/*.deb postgresql curl redis-tools
              /tests/release/serve-rows gcache'
      # Its PostgreSQL is older than gcache supports.
      - name: Install the deb on Ubuntu 22.04
        run: |
          docker run --rm --env DEBIAN_FRONTEND=noninteractive \
            --volume "$PWD/target/packages:/packages:ro" ubuntu:22.04 sh -ec '
              apt-get update
              apt-get install --yes --no-install-recommends /packages/*.deb
              gcache --version'
      - name: Run the image
        run: |
          image=$(docker load --input target/image/gcache.tar | sed -n 's/^Loaded image: //p')
          docker run --rm "$image" --version | grep -F "${GITHUB_SHA:0:12}"

  publish:
    name: Publish
    if: github.event_name == 'push'
    needs: [test, advisories, check, install]
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    permissions:
      contents: write
      packages: write
    env:
      GH_TOKEN: ${{ github.token }}
      GH_REPO: ${{ github.repository }}
    steps:
      - uses: actions/download-artifact@v8
        with:
          pattern: gcache-*
      - name: Push the images
        run: |
          target=ghcr.io/${GITHUB_REPOSITORY,,}:${GITHUB_REF_NAME#v}
          docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$GH_TOKEN"
          for arch in amd64 arm64; do
            image=$(docker load --input "gcache-$arch/image/gcache.tar" | sed -n 's/^Loaded image: //p')
            docker tag "$image" "$target-$arch"
            docker push "$target-$arch"
          done
          docker buildx imagetools create --tag "$target" "$target-amd64" "$target-arm64"
      - name: Draft the release
        run: |
          mkdir release
          # Each architecture has the same packages of the hooks.
          for packages in gcache-*/packages; do cp "$packages"/gcache* release/; done
          sort --unique gcache-*/packages/SHA256SUMS >release/SHA256SUMS
          (cd release && sha256sum --check SHA256SUMS)
          gh release create "$GITHUB_REF_NAME" --draft --verify-tag --generate-notes release/*
