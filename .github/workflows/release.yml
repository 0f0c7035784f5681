# See docs/internals/publishing.md. This workflow passes actionlint, but has never run.
name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  build:
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    container:
      image: debian:12
      # The tests create namespaces, and need an init process that reaps orphans.
      options: --privileged --init
    steps:
      - run: apt-get update && apt-get install -y --no-install-recommends bzip2 ca-certificates git xz-utils
      - uses: actions/checkout@v5
      - name: Check that the tag is the version in meson.build
        run: head -n 1 meson.build | grep -F "'${GITHUB_REF_NAME#v}'"
      - name: Check that tools/release/set-owner has named this repository
        run: grep -F "<url>$GITHUB_SERVER_URL/$GITHUB_REPOSITORY</url>" bindings/java/pom.xml
      - uses: actions/setup-node@v5
        with: {node-version: 20}
      - uses: actions/setup-java@v5
        with: {distribution: temurin, java-version: 17}
      - uses: actions/setup-go@v6
        with: {go-version: stable, cache: false}
      - uses: mamba-org/setup-micromamba@v2 # installs kube-apiserver
        with: {init-shell: none}
      - run: ./check release
      - uses: actions/upload-artifact@v4
        with: {name: dist, path: dist}

  # Each registry has its own job, so that a failed upload can be repeated alone.
  upload:
    needs: build
    strategy:
      fail-fast: false
      matrix:
        artifact: [python, node, java, go]
    runs-on: ubuntu-24.04
    environment: ${{ matrix.artifact }} # has only the secrets of its registry
    steps:
      - uses: actions/checkout@v5
      - uses: actions/download-artifact@v5
        with: {name: dist, path: dist}
      - run: tools/release/upload ${{ matrix.artifact }}
        env:
          TWINE_PASSWORD: ${{ secrets.TWINE_PASSWORD }}
          NPM_TOKEN: ${{ secrets.NPM_TOKEN }}
          MAVEN_USERNAME: ${{ secrets.MAVEN_USERNAME }}
          MAVEN_PASSWORD: ${{ secrets.MAVEN_PASSWORD }}
          MAVEN_GPG_KEY: ${{ secrets.MAVEN_GPG_KEY }}
          MAVEN_GPG_PASSPHRASE: ${{ secrets.MAVEN_GPG_PASSPHRASE }}
          GO_REPOSITORY_TOKEN: ${{ secrets.GO_REPOSITORY_TOKEN }}

  # The command's archives have no registry.
  attach:
    needs: build
    runs-on: ubuntu-24.04
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v5
        with: {name: dist}
      - run: gh release create "$GITHUB_REF_NAME" --notes 'See CHANGELOG.md.' pawl* SHA256SUMS
        env:
          GH_REPO: ${{ github.repository }}
          GH_TOKEN: ${{ github.token }}
