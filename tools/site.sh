#!/bin/bash
# Usage: tools/site.sh [serve]
#
# Builds the documentation site in build-site/html, or serves it on localhost. The build fails on a
# broken internal link or anchor, and on a page that mkdocs.yml does not list.
set -eu
cd "$(dirname "${BASH_SOURCE[0]}")/.."
. tools/packages.sh

need_packages doxygen mandoc python3-venv
command -v npm >/dev/null || need_packages nodejs npm
command -v javac >/dev/null || need_packages default-jdk-headless
command -v mvn >/dev/null || need_packages maven
command -v go >/dev/null || need_packages golang-go

# Debian 12's MkDocs cannot check anchors.
[ -x build-site/venv/bin/pip ] || python3 -m venv build-site/venv
build-site/venv/bin/pip install --quiet --disable-pip-version-check \
    mkdocs==1.6.1 mkdocs-material==9.6.14 mkdocstrings-python==2.0.12 ruff==0.14.0
npm install --prefix build-site --silent --no-audit --no-fund --prefer-offline \
    typedoc@0.28.20 typedoc-plugin-markdown@4.14.1 typescript@5.8.3 @types/node@20.17.10
PATH=$PWD/build-site/venv/bin:$PWD/build-site/node_modules/.bin:$PATH

# The API reference. Doxygen and Javadoc write HTML, and the other tools write pages for MkDocs.
api=build-site/api
rm -rf "$api"
mkdir "$api"
doxygen tools/site/Doxyfile
cp tools/site/python.md "$api"
typedoc --options tools/site/typedoc.json
MAVEN_OPTS="-XX:TieredStopAtLevel=1 ${MAVEN_OPTS:-}" \
    mvn --batch-mode --quiet --file bindings/java javadoc:javadoc-no-fork \
    -Dbottom='<a href="{@docRoot}/../../bindings/java/index.html">Back to the guide</a>'
cp -R bindings/java/target/reports/apidocs "$api/java"
for licence in "$api"/java/legal/*.md; do
    [ ! -e "$licence" ] || mv "$licence" "${licence%.md}.txt" # or the search would find it
done
go run tools/site/go_reference.go bindings/go bindings/go/pawltest >"$api/go.md"

exec mkdocs "${@:-build}"
