# The site of the manual: `make docs` builds it in `site`.
site_name: Strandline
theme:
  # With the reader's own fonts, the site loads nothing from another host.
  font: false
  features: [content.code.copy, navigation.footer, search.highlight]
extra_css: [site.css]
plugins:
  - search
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
      - install.md
      - tutorial.md
      - concepts.md
  - Python client:
      - send.md
      - consume.md
      - tables.md
      - zero-copy.md
      - notebooks.md
      - find.md
      - schemas.md
      - delivery.md
      - transactions.md
      - queues.md
      - asyncio.md
      - web-service.md
      - other-clients.md
      - big-data.md
  - Testing:
      - testing.md
      - existing-tests.md
      - faults.md
      - crash-points.md
      - forks.md
  - SQL and stream processing:
      - query.md
      - views.md
      - pipelines.md
      - late-rows.md
      - joins.md
      - features.md
      - export.md
      - postgres-capture.md
      - postgres-sink.md
      - iceberg.md
      - pipeline-service.md
  - Deployment:
      - server.md
      - containers.md
      - clusters.md
      - bucket.md
      - tiered-storage.md
      - move.md
      - secure-clients.md
      - secure-broker.md
      - authorization.md
  - Operations:
      - operations.md
      - durability.md
      - backup.md
      - second-site.md
      - monitoring.md
      - console.md
      - troubleshooting.md
  - Reference:
      - command-line.md
      - configuration.md
      - reference/types.md
      - reference/limits.md
      - metrics.md
      - compatibility.md
      - reference/platforms.md
      - glossary.md
      - By feature:
          - reference/clients.md
          - reference/queues.md
          - reference/jobs.md
          - reference/views.md
          - reference/pipelines.md
          - reference/exports.md
          - reference/postgres.md
          - reference/schemas.md
          - reference/iceberg.md
          - reference/pytest.md
          - reference/faults.md
          - reference/crash-points.md
          - reference/snapshots.md
          - reference/mirror.md
          - reference/clusters.md
          - reference/recovery.md
          - security.md
          - reference/object-stores.md
          - reference/bucket.md
          - reference/console.md
          - doctor.md
  - Python API:
      - reference/python/index.md
      - reference/python/functions.md
      - Argument types: reference/python/typing.md
      - Result types: reference/python/types.md
      - reference/python/errors.md
      - strandline.testing: reference/python/testing.md
      - strandline.explore: reference/python/explore.md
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
          - Job: reference/python/job.md
          - Jobs: reference/python/jobs.md
          - JobStatus: reference/python/job-status.md
          - Capture: reference/python/capture.md
          - Sink: reference/python/sink.md
          - Message: reference/python/message.md
          - Metrics: reference/python/metrics.md
          - Mirror: reference/python/mirror.md
          - MirrorStatus: reference/python/mirror-status.md
          - Network: reference/python/network.md
          - Pipeline: reference/python/pipeline.md
          - PipelineStatus: reference/python/pipeline-status.md
          - Producer: reference/python/producer.md
          - Queue: reference/python/queue.md
          - RecordMetadata: reference/python/record-metadata.md
          - Request: reference/python/request.md
          - RequestFault: reference/python/request-fault.md
          - Requests: reference/python/requests.md
          - Run: reference/python/run.md
          - Scan: reference/python/scan.md
          - Stream: reference/python/stream.md
          - Topic: reference/python/topic.md
          - Transaction: reference/python/transaction.md
          - View: reference/python/view.md
          - ViewRun: reference/python/view-run.md
          - ViewStatus: reference/python/view-status.md
  - Design and development:
      - architecture.md
      - benchmarks.md
      - releases.md
      - development.md
