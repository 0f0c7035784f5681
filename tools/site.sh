#!/bin/bash
# Usage: tools/site.sh [serve]
#
# Builds the documentation site in build-site/html, or serves it on localhost. The build fails on a
# broken internal link or anchor, and on a page that mkdocs.yml does not list.
set -eu
cd "$(dirname "${BASH_SOURCE[0]}")/.."
. tools/packages.sh

# Debian 12's MkDocs cannot check anchors.
need_packages mandoc python3-venv
[ -x build-site/venv/bin/pip ] || python3 -m venv build-site/venv
build-site/venv/bin/pip install --quiet --disable-pip-version-check \
    mkdocs==1.6.1 mkdocs-material==9.6.14

exec build-site/venv/bin/mkdocs "${@:-build}"
