# The site of the manual: `make docs` builds it in `site`.
site_name: Strandline
theme:
  # With the reader's own fonts, the site loads nothing from another host.
  font: false
  features: [content.code.copy, navigation.footer, search.highlight]
extra_css: [site.css]
plugins:
  - search
  # Includes the repository's changelog, because a page cannot link to a file outside `docs`.
  - include-markdown
  - mkdocstrings:
      handlers:
        python:
          paths: [python]
          options:
            # The reference is read from the stub, so the site needs no compiler.
            allow_inspection: false
            docstring_style: numpy
            docstring_section_style: list
            extensions: [packaging/reference.py]
            filters: ["!^_"]
            inherited_members: true
            line_length: 100
            members_order: alphabetical
            merge_init_into_class: true
            separate_signature: true
            show_bases: false
            show_root_full_path: false
            show_root_heading: true
            show_signature_annotations: true
            show_source: false
            signature_crossrefs: true
nav:
  - Overview: index.md
  - Getting started:
      - getting-started/installation.md
      - getting-started/tutorial.md
      - getting-started/core-concepts.md
  - Python client:
      - python-client/producing-records.md
      - python-client/consuming-records.md
      - python-client/dataframes.md
      - python-client/scheduled-jobs.md
      - python-client/zero-copy-reads.md
      - python-client/notebooks.md
      - python-client/numpy.md
      - python-client/record-search.md
      - python-client/schema-registry.md
      - python-client/formats.md
      - python-client/delivery-guarantees.md
      - python-client/transactions.md
      - python-client/work-queues.md
      - python-client/serving-a-model.md
      - python-client/asyncio.md
      - python-client/web-services.md
      - python-client/database-workers.md
      - python-client/switching-clients.md
      - python-client/dask-ray-spark.md
  - Event-driven services:
      - event-driven/services.md
      - event-driven/delayed-messages.md
      - event-driven/event-sourcing.md
  - Testing:
      - testing/pytest.md
      - testing/async-services.md
      - testing/existing-test-suites.md
      - testing/fault-injection.md
      - testing/crash-testing.md
      - testing/forks-and-replay.md
  - SQL and stream processing:
      - stream-processing/sql.md
      - stream-processing/materialized-views.md
      - stream-processing/pipelines.md
      - stream-processing/event-time.md
      - stream-processing/streaming-joins.md
      - stream-processing/time-series.md
      - stream-processing/stateful-pipelines.md
      - stream-processing/exports.md
      - stream-processing/postgresql-cdc.md
      - stream-processing/postgresql-sinks.md
      - stream-processing/custom-sinks.md
      - stream-processing/iceberg-tables.md
      - stream-processing/running-jobs.md
  - Deployment:
      - deployment/standalone-broker.md
      - deployment/docker.md
      - deployment/replicated-clusters.md
      - deployment/kubernetes.md
      - deployment/object-storage.md
      - deployment/tiered-storage.md
      - deployment/migrating-from-kafka.md
      - deployment/client-authentication.md
      - deployment/broker-tls-and-sasl.md
      - deployment/acls-users-and-quotas.md
  - Operations:
      - operations/cluster-maintenance.md
      - operations/durability.md
      - operations/disk-corruption.md
      - operations/backup-and-restore.md
      - operations/disaster-recovery.md
      - operations/monitoring.md
      - operations/web-console.md
      - operations/troubleshooting.md
  - Reference:
      - reference/command-line.md
      - reference/configuration.md
      - reference/environment-variables.md
      - reference/data-types.md
      - reference/limits.md
      - reference/metrics.md
      - reference/client-metrics.md
      - reference/compatibility.md
      - reference/platforms.md
      - reference/glossary.md
      - By feature:
          - reference/clients.md
          - reference/scans.md
          - reference/mappings.md
          - reference/embedded-clusters.md
          - reference/data-directories.md
          - reference/external-clusters.md
          - reference/queues.md
          - reference/jobs.md
          - reference/views.md
          - reference/pipelines.md
          - reference/pipeline-limits.md
          - reference/exports.md
          - reference/postgresql-connectors.md
          - reference/schemas.md
          - reference/schema-inference.md
          - reference/schema-decoding.md
          - reference/schema-registry.md
          - reference/iceberg.md
          - reference/pytest-plugin.md
          - reference/fault-injection.md
          - reference/crash-points.md
          - reference/snapshots.md
          - reference/mirror.md
          - reference/clusters.md
          - reference/cluster-sizing.md
          - reference/health.md
          - reference/replica-placement.md
          - reference/failure-recovery.md
          - reference/security.md
          - reference/object-stores.md
          - reference/object-storage-data-directories.md
          - reference/console.md
          - reference/doctor-findings.md
  - Python API:
      - reference/python/index.md
      - reference/python/functions.md
      - Argument types: reference/python/typing.md
      - Result types: reference/python/types.md
      - reference/python/errors.md
      - strandline.testing: reference/python/testing.md
      - strandline.explore: reference/python/explore.md
      - strandline.prometheus: reference/python/prometheus.md
      - strandline.opentelemetry: reference/python/opentelemetry.md
      - Classes:
          - Admin: reference/python/admin.md
          - AsyncAdmin: reference/python/async-admin.md
          - AsyncConsumer: reference/python/async-consumer.md
          - AsyncDelivery: reference/python/async-delivery.md
          - AsyncProducer: reference/python/async-producer.md
          - AsyncQueue: reference/python/async-queue.md
          - AsyncTransaction: reference/python/async-transaction.md
          - Broker: reference/python/broker.md
          - Client: reference/python/client.md
          - Clock: reference/python/clock.md
          - Cluster: reference/python/cluster.md
          - Console: reference/python/console.md
          - Consumer: reference/python/consumer.md
          - DataDir: reference/python/data-dir.md
          - DataDirTopic: reference/python/data-dir-topic.md
          - Delivery: reference/python/delivery.md
          - Hits: reference/python/hits.md
          - Differences: reference/python/differences.md
          - Disk: reference/python/disk.md
          - Export: reference/python/export.md
          - Group: reference/python/group.md
          - Jobs: reference/python/jobs.md
          - JobStatus: reference/python/job-status.md
          - Capture: reference/python/capture.md
          - Sink: reference/python/sink.md
          - Message: reference/python/message.md
          - ProtobufSchema: reference/python/protobuf-schema.md
          - Metrics: reference/python/metrics.md
          - Mirror: reference/python/mirror.md
          - MirrorStatus: reference/python/mirror-status.md
          - Network: reference/python/network.md
          - Pipeline: reference/python/pipeline.md
          - PipelineStatus: reference/python/pipeline-status.md
          - Producer: reference/python/producer.md
          - Queue: reference/python/queue.md
          - QueueMessage: reference/python/queue-message.md
          - RecordMetadata: reference/python/record-metadata.md
          - Request: reference/python/request.md
          - RequestFault: reference/python/request-fault.md
          - Requests: reference/python/requests.md
          - Run: reference/python/run.md
          - Scan: reference/python/scan.md
          - Stream: reference/python/stream.md
          - TopicMapping: reference/python/topic-mapping.md
          - AsyncTopicMapping: reference/python/async-topic-mapping.md
          - Topic: reference/python/topic.md
          - Transaction: reference/python/transaction.md
          - View: reference/python/view.md
          - ViewRun: reference/python/view-run.md
          - ViewStatus: reference/python/view-status.md
  - Design and development:
      - development/architecture.md
      - development/benchmarks.md
      - development/failover-benchmarks.md
      - development/storage-benchmarks.md
      - development/python-benchmarks.md
      - development/running-benchmarks.md
      - development/capacities.md
      - development/releases.md
      - Changelog: development/changelog.md
      - development/development.md
