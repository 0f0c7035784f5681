# This workflow passes actionlint, but has never run.
name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

env:
  CI: "true"

jobs:
  linux:
    strategy:
      fail-fast: false
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
        script: [./check, ./check --asan --slow, ./check --portable, ./check bindings, ./check release]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 120
    container:
      image: debian:12
      # The tests create namespaces, and need an init process that reaps orphans.
      options: --privileged --init
    steps:
      - run: apt-get update && apt-get install -y --no-install-recommends bzip2 ca-certificates git xz-utils
      - uses: actions/checkout@v5
      - uses: actions/setup-node@v5
        with: {node-version: 20}
      - uses: actions/setup-java@v5
        with: {distribution: temurin, java-version: 17}
      - uses: actions/setup-go@v6
        with: {go-version: stable, cache: false}
      - if: matrix.script == './check release'
        uses: mamba-org/setup-micromamba@v2 # installs kube-apiserver
        with: {init-shell: none}
      - if: matrix.script == './check release'
        uses: actions/cache@v4
        with:
          path: ~/.cache/pawl-release
          key: release-${{ matrix.runner }}-${{ hashFiles('tools/release/*') }}
      - run: ${{ matrix.script }}
      - if: matrix.script == './check release' && matrix.runner == 'ubuntu-24.04'
        uses: actions/upload-artifact@v4
        with: {name: dist, path: dist}

  macos:
    needs: linux
    if: ${{ !cancelled() }}
    strategy:
      fail-fast: false
      matrix:
        runner: [macos-15, macos-15-intel]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v5
      - uses: actions/setup-go@v6
        with: {go-version: stable, cache: false}
      - uses: actions/download-artifact@v5
        with: {name: dist, path: dist}
      - name: Start the servers
        run: |
          brew install etcd postgresql@17 redis
          for service in etcd postgresql@17 redis; do brew services start "$service"; done
          for port in 2379 5432 6379; do
            until nc -z 127.0.0.1 "$port"; do sleep 1; done
          done
          echo "URLS=file:$RUNNER_TEMP redis://127.0.0.1 etcd://127.0.0.1" \
            postgresql://127.0.0.1/postgres >>"$GITHUB_ENV"
      - name: Build the library and the command from source
        run: |
          brew install flock hiredis jansson libnghttp2 libpq meson openssl pkgconf protobuf-c
          PKG_CONFIG_PATH=$(brew --prefix libpq)/lib/pkgconfig
          echo "PKG_CONFIG_PATH=$PKG_CONFIG_PATH" >>"$GITHUB_ENV"
          export PKG_CONFIG_PATH
          meson setup build -Dwerror=true
          meson compile -C build
      - name: Use the released artifacts
        run: echo "$URLS" | xargs tests/package/release/use-here
      - name: Use the Python binding, built from source
        run: |
          python3 -m venv build/venv
          build/venv/bin/pip install ./bindings/python
          echo "$URLS" | xargs build/venv/bin/python bindings/python/smoke.py

  windows:
    needs: linux
    if: ${{ !cancelled() }}
    runs-on: windows-2025
    timeout-minutes: 30
    defaults:
      run: {shell: bash}
    env: {PGUSER: postgres, PGPASSWORD: root} # of the runner's image
    steps:
      - uses: actions/checkout@v5
      - uses: actions/setup-java@v5
        with: {distribution: temurin, java-version: 21}
      - uses: actions/download-artifact@v5
        with: {name: dist, path: dist}
      - name: Start PostgreSQL
        shell: pwsh
        run: Get-Service postgresql* | Set-Service -StartupType Manual -Status Running
      - name: Use the released artifacts
        run: |
          tests/windows/use-here file: postgresql://127.0.0.1/postgres
