# The documentation as a site: `nox -s docs` builds it into build/site. mkdocs does not allow this file within docs/.
site_name: orbit-lite
docs_dir: ../../docs
site_dir: ../../build/site
edit_uri: ""

theme:
  name: material
  font: false # those of the reader's system: nothing comes from elsewhere
  custom_dir: theme
  icon:
    logo: material/orbit
  favicon: assets/favicon.svg
  palette:
    - media: "(prefers-color-scheme: light)"
      scheme: default
      primary: custom
      accent: custom
      toggle: { icon: material/weather-night, name: Dark }
    - media: "(prefers-color-scheme: dark)"
      scheme: slate
      primary: custom
      accent: custom
      toggle: { icon: material/weather-sunny, name: Light }
  features:
    - content.code.copy
    - navigation.footer
    - navigation.indexes
    - navigation.tabs
    - navigation.top
    - search.highlight
    - search.suggest
    - toc.follow

extra_css: [assets/site.css]
extra:
  generator: false
  polyfills: [assets/iframe-worker.js] # lets the search work in pages that are opened as files

nav:
  - Home: README.md
  - gRPC:
      - Your first gRPC service: grpc/first-service.md
      - The notes project: examples/notes/README.md
      - Generate code: grpc/generate.md
      - Messages: grpc/messages.md
      - The four kinds of call: grpc/calls.md
      - Errors: grpc/errors.md
      - Metadata and tokens: grpc/metadata.md
      - TLS: grpc/tls.md
      - Timeouts and cancellation: grpc/timeouts.md
      - Pools and retries: grpc/retries.md
      - Long streams: grpc/streams.md
      - Large messages and compression: grpc/large-messages.md
      - Interceptors: grpc/interceptors.md
      - Tests: grpc/tests.md
      - Run a service in production: grpc/production.md
      - Ship your service: grpc/ship.md
      - Embed a server: grpc/embed.md
      - A plug-in on a Unix socket: grpc/plugin.md
      - Load balancing and overload: grpc/balancing.md
      - Behind a proxy: grpc/proxy.md
      - Browsers, curl and HTTP/1.1: grpc/web.md
      - PyPy and restricted hosts: grpc/hosts.md
      - Extensions, options and text files: grpc/extensions.md
      - Coming from grpclib or grpcio: grpc/migrate.md
      - Programs written for grpcio: grpc/grpcio.md
      - Troubleshooting: grpc/troubleshooting.md
  - Raft:
      - Your first Raft cluster: raft/first-member.md
      - Write a state machine: raft/state-machines.md
      - Add, remove and replace members: raft/members.md
      - Back up and restore Raft: raft/backups.md
      - Assemble a member by hand: raft/by-hand.md
  - Orbit-RS:
      - Orbit-RS's network layer: network/overview.md
      - The connection pool: network/pool.md
      - Statistics, errors and shutdown: network/monitoring.md
      - ConnectionService: network/connection-service.md
      - HealthService: network/health.md
      - Transaction messages: network/transactions.md
      - Converters: network/converters.md
      - Property-test your converters: network/test-converters.md
      - Actors in Python and Rust: app/orbit-rs.md
      - The etcd client: network/etcd-client.md
  - Applications:
      - Tutorial: app/tutorial.md
      - Actors: app/actors.md
      - Transactions: app/transactions.md
      - Collections: app/collections.md
      - Queries: app/queries.md
      - Jobs: app/jobs.md
      - Workflows: app/workflows.md
      - Queues and schedules: app/queues.md
      - Web applications: app/web-frameworks.md
      - Your own gRPC service: app/grpc-service.md
      - Synchronous code: app/synchronous-code.md
      - Go and Java: app/go-and-java.md
      - Idempotency keys: app/idempotency-keys.md
      - Live updates: app/live-updates.md
      - Testing: app/testing.md
      - Simulation: app/simulation.md
      - Recipes:
          - A saga: app/saga.md
          - Your own SQL database: app/sql-database.md
          - Coming from Celery: app/celery.md
          - Django's tasks: app/django-tasks.md
          - A fan-out over many files: app/fan-out.md
          - Long work: app/long-work.md
          - Change and test a workflow: app/change-a-workflow.md
          - A failed run: app/failed-run.md
          - Operate workflows: app/operate-workflows.md
          - Two-phase commit: app/two-phase-commit.md
          - Longer examples: examples/README.md
  - Clusters:
      - Form a cluster: cluster/form-a-cluster.md
      - Secure a cluster: cluster/certificates.md
      - systemd, Docker and Kubernetes: operations/README.md
      - Watch a cluster: cluster/watch-a-cluster.md
      - The admin page: cluster/admin-page.md
      - Metrics, traces and logs: cluster/telemetry.md
      - Alerts: cluster/alerts.md
      - Back up and restore: cluster/back-up.md
      - Point-in-time recovery: cluster/point-in-time.md
      - Upgrade: cluster/upgrade.md
      - Add, remove and move nodes: cluster/change-a-cluster.md
      - Scale:
          - Scale a cluster: cluster/scaling.md
          - Use all cores: cluster/shards.md
          - Keep the state in PostgreSQL: cluster/postgresql.md
          - A cluster on PostgreSQL alone: cluster/postgresql-cluster.md
          - The directory in etcd: cluster/etcd-directory.md
          - Rebalance actors: cluster/rebalancing.md
      - Repair:
          - Something is stuck: cluster/stuck.md
          - See and repair data: cluster/repair-data.md
          - Export and import actors: cluster/export.md
          - Lost nodes and disks: cluster/recover.md
  - Reference:
      - Glossary: glossary.md
      - Channels and pools: reference/channels.md
      - Calls: reference/calls.md
      - Servers: reference/servers.md
      - Load balancing: reference/balancing.md
      - TLS: reference/tls.md
      - Plain HTTP: reference/plain-http.md
      - Differences from grpclib: reference/grpclib.md
      - Differences from grpcio: reference/grpcio.md
      - Generated messages: reference/messages.md
      - Raft: reference/raft.md
      - Converters: reference/converters.md
      - gRPC services: reference/services.md
      - Actors: reference/actors.md
      - Transactions: reference/transactions.md
      - Collections and queries: reference/collections.md
      - Subscriptions: reference/subscriptions.md
      - Changes to a class: reference/class-changes.md
      - Jobs: reference/jobs.md
      - Workflows and queues: reference/workflows.md
      - Testing: reference/testing.md
      - Clusters: reference/clusters.md
      - PostgreSQL: reference/postgresql.md
      - Backups and exports: reference/backups.md
      - Keys of the directory: reference/etcd-keys.md
      - Upgrade from an older release: cluster/upgrade-older.md
      - Windows and macOS: reference/systems.md
      - Command line: reference/cli.md
      - Configuration: reference/configuration.md
      - Errors: reference/errors.md
      - Limits: reference/limits.md
      - Metrics: reference/metrics.md
  - Python:
      - Actors and nodes:
          - Nodes, clients, actors: reference/python/orbit_lite.md
          - Actor types and their settings: reference/python/orbit_lite.actors.md
          - Settings and stopping of a node: reference/python/orbit_lite.node.md
          - Errors: reference/python/orbit_lite.errors.md
          - Two-phase commit: reference/python/orbit_lite.transactions.md
          - The directory: reference/python/orbit_lite.directory.md
          - Certificates: reference/python/orbit_lite.security.md
          - Security settings: reference/python/orbit_lite.security.security_config.md
          - Metrics and logs: reference/python/orbit_lite.telemetry.md
          - Metrics for other libraries: reference/python/orbit_lite.telemetry.bridges.md
      - Network layer:
          - gRPC: reference/python/orbit_lite.rpc.md
          - Interceptors: reference/python/orbit_lite.rpc.interceptors.md
          - Traces of calls: reference/python/orbit_lite.rpc.tracing.md
          - In place of grpcio: reference/python/orbit_lite.grpcio.md
          - HTTP/2 settings: reference/python/orbit_lite.http2.md
          - Services and their clients: reference/python/orbit_lite.services.md
          - Raft and state machines: reference/python/orbit_lite.raft.md
          - Log stores and backups: reference/python/orbit_lite.storage.md
          - etcd: reference/python/orbit_lite.etcd.md
          - Protobuf: reference/python/orbit_lite.codec.md
          - Protobuf as JSON: reference/python/orbit_lite.codec.json.md
          - Protobuf as text: reference/python/orbit_lite.codec.text.md
          - Extensions and options: reference/python/orbit_lite.codec.extensions.md
          - Protobuf's well-known types: reference/python/orbit_lite.codec.well_known.md
          - The same in the default style: reference/python/orbit_lite.codec.well_known.default.md
          - Protobuf descriptors: reference/python/orbit_lite.codec.descriptors.md
          - Values: reference/python/orbit_lite.model.md
          - Converters: reference/python/orbit_lite.converters.md
      - Testing:
          - Nodes for tests: reference/python/orbit_lite.testing.md
          - Simulation of state machines: reference/python/orbit_lite.testing.simulation.md
          - Hypothesis strategies: reference/python/orbit_lite.testing.strategies.md
          - etcd for tests: reference/python/orbit_lite.testing.etcd.md
  - Explanation:
      - Consensus: explanation/consensus.md
      - Security: explanation/security.md
  - Contributing:
      - Contributing: contributing/README.md
      - Recipes: contributing/recipes.md
      - Write tests: contributing/tests.md
      - Checks: contributing/checks.md
      - Architecture: contributing/architecture.md
      - The durable part: contributing/durable.md
      - Where we reach into Python: contributing/python-internals.md
      - Simulators: contributing/simulation.md
      - Performance: contributing/performance.md
      - Performance of Raft: contributing/performance-raft.md
      - Performance of the durable part: contributing/performance-durable.md
      - Run the benchmarks: contributing/benchmarks.md
      - Release a version: contributing/releasing.md
      - Changes: CHANGELOG.md

# These pages only forward the links that released messages and alerts print.

validation:
  omitted_files: warn
  absolute_links: warn
  unrecognized_links: warn
  anchors: warn

markdown_extensions:
  - admonition
  - attr_list
  - pymdownx.highlight
  - pymdownx.superfences
  - sane_lists
  - toc:
      permalink: true

hooks: [hooks.py]
plugins:
  - autorefs:
      resolve_closest: true # some names are public in two packages
  - search
  - offline
  - mkdocstrings:
      handlers:
        python:
          paths: [../..]
          options:
            docstring_style: google
            docstring_section_style: list
            docstring_options:
              warnings: false # a docstring lists only the parameters that need words
            extensions: [unpack_options.py] # shows each of `**options` as a parameter
            filters: public
            members_order: __all__
            separate_signature: true
            show_root_full_path: false
            show_root_heading: true
            show_signature_annotations: true
            show_source: false
            summary: false
