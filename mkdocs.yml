# Build with tools/site.sh. Paths in nav are relative to the repository; see tools/site_hooks.py.
site_name: pawl
site_description: Distributed locks with fencing tokens
site_dir: build-site/html
use_directory_urls: false
strict: true
hooks: [tools/site_hooks.py]

validation:
  omitted_files: warn
  absolute_links: warn
  unrecognized_links: warn
  anchors: warn

theme:
  name: material
  font: false
  icon: {logo: material/lock}
  features: [content.code.copy, navigation.footer, search.highlight, toc.integrate]

markdown_extensions:
  - pymdownx.highlight
  - pymdownx.superfences
  - pymdownx.tasklist
  - toc: {permalink: true}

nav:
  - Overview: README.md
  - Learn:
      - docs/tutorial.md
      - docs/concepts.md
      - docs/choosing.md
      - docs/comparison.md
      - docs/failures.md
  - Use:
      - docs/installing.md
      - docs/fencing.md
      - docs/recipes.md
      - docs/migrating.md
      - docs/troubleshooting.md
      - ops/README.md
  - Languages:
      - Compared: docs/bindings.md
      - Python: bindings/python/README.md
      - Node.js: bindings/node/README.md
      - Java: bindings/java/README.md
      - Go: bindings/go/README.md
  - Backends:
      - Files: docs/backends/file.md
      - Redis: docs/backends/redis.md
      - Redlock: docs/backends/redlock.md
      - PostgreSQL: docs/backends/postgresql.md
      - MySQL: docs/backends/mysql.md
      - etcd: docs/backends/etcd.md
      - Kubernetes: docs/backends/kubernetes.md
  - Reference:
      - docs/guarantees.md
      - docs/glossary.md
      - docs/benchmarks.md
      - SECURITY.md
      - CHANGELOG.md
  - Develop:
      - CONTRIBUTING.md
      - docs/internals/architecture.md
      - docs/internals/backend.md
      - docs/internals/protocol.md
      - docs/internals/testing.md
      - docs/internals/guarantee-index.md
      - docs/internals/publishing.md
      - tests/c/sim/README.md
      - models/README.md
      - bench/README.md
      - docs/internals/bibliography.md
