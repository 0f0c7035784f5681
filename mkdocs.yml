# Build with tools/site.sh. Paths in nav are relative to the repository; see tools/site/hooks.py.
site_name: pawl
site_description: Distributed locks with fencing tokens
site_dir: build-site/html
use_directory_urls: false
strict: true
hooks: [tools/site/hooks.py]

not_in_nav: /api/*/**/*.md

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

extra_css: [tools/site/style.css]

plugins:
  - search
  - mkdocstrings:
      handlers:
        python:
          paths: [bindings/python/src]
          options:
            filters: ["!^_"]
            inherited_members: true
            members_order: source
            merge_init_into_class: true
            docstring_section_style: list
            separate_signature: true
            show_bases: false
            show_if_no_docstring: true
            show_root_heading: true
            show_signature_annotations: true
            show_source: false
            signature_crossrefs: true

markdown_extensions:
  - attr_list
  - md_in_html
  - pymdownx.highlight
  - pymdownx.superfences
  - pymdownx.tasklist
  - toc: {permalink: true, toc_depth: 5}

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
      - docs/windows.md
      - docs/upgrading.md
      - docs/fencing.md
      - docs/recipes.md
      - docs/serverless.md
      - docs/migrating.md
      - docs/troubleshooting.md
      - ops/README.md
  - Languages:
      - Compared: docs/bindings.md
      - Python: bindings/python/README.md
      - Node.js: bindings/node/README.md
      - Java: bindings/java/README.md
      - Go: bindings/go/README.md
  - API reference:
      - C: api/c/index.html
      - Python: api/python.md
      - Node.js: api/node/pawl-lock.md
      - Node.js testing: api/node/pawl-lock/testing.md
      - Java: api/java/pawl/package-summary.html
      - Go: api/go.md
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
      - docs/compatibility.md
      - docs/glossary.md
      - docs/benchmarks.md
      - SECURITY.md
      - CHANGELOG.md
  - Develop:
      - CONTRIBUTING.md
      - docs/internals/architecture.md
      - docs/internals/backend.md
      - docs/internals/schemas.md
      - docs/internals/protocol.md
      - docs/internals/testing.md
      - docs/internals/guarantee-index.md
      - docs/internals/publishing.md
      - tests/c/sim/README.md
      - tests/c/dialogues/README.md
      - models/README.md
      - bench/README.md
      - docs/internals/bibliography.md
