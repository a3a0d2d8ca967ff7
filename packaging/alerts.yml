# Prometheus alert rules. Add this file to `rule_files`, and name the scrape jobs `strandline` (brokers),
# `strandline-jobs` (`strandline run --metrics`) and `strandline-mirror` (mirrors).
groups:
  - name: strandline
    rules:
      - alert: NodeIsDown
        expr: up{job="strandline"} == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} is down, hangs or cannot be reached"
      - alert: NodeIsNotReady
        expr: strandline_node_problem{cause=~"store-unreachable|no-quorum|metadata-behind|disk-full|disk-hangs|certificate-expired|not-serving"} == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} is not ready: {{ $labels.cause }}"
      - alert: NodeWarns
        expr: strandline_node_problem{cause=~"log-damaged|log-repairing|log-lost|disk-slow|broker-slow|clock-skew|voter-silent|link-cut|two-voters|stray-folders|certificate-expires|certificate-unusable"} == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} warns: {{ $labels.cause }}"
      - alert: ReplicaIsDamaged
        expr: strandline_damaged_replicas > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} has a damaged replica that has not been repaired"
      - alert: ReplicaWasRepaired
        expr: rate(strandline_replica_repairs_total[5m]) > 0
        for: 0m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} replaced a damaged replica, so its disk may be failing"
      - alert: NoActiveController
        expr: sum(kafka_controller_kafkacontroller_activecontrollercount) != 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "no quorum of controllers: topics cannot be changed, and lost leaders are not replaced"
      - alert: PartitionsAreOffline
        expr: kafka_controller_kafkacontroller_offlinepartitionscount > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "partitions can be neither written nor read"
      - alert: PartitionsAreBelowMinIsr
        expr: kafka_server_replicamanager_underminisrpartitioncount > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "producers with acks=all get errors"
      - alert: ReplicasAreOutOfSync
        expr: kafka_server_replicamanager_underreplicatedpartitions > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "a broker is gone or too slow"
      - alert: DiskIsNearlyFull
        expr: strandline_log_dir_usable_bytes / strandline_log_dir_total_bytes < 0.2
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "the disk is nearly full"
      - alert: LogCannotBeCompacted
        expr: kafka_log_logcleanermanager_uncleanable_partitions_count > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "a compacted log is corrupt and keeps growing"
      - alert: UncleanElection
        expr: rate(kafka_controller_controllerstats_uncleanleaderelections_total[5m]) > 0
        for: 0m
        labels:
          severity: critical
        annotations:
          summary: "acknowledged records may be lost"
      - alert: GroupIsBehind
        expr: kafka_consumergroup_lag_seconds > 300
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "a group is behind by more than five minutes"
      - alert: UploadsFail
        expr: rate(kafka_server_brokertopicmetrics_remotecopyerrors_total[5m]) > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "the object store is unreachable, or its credentials expired, so disks are filling up"
      - alert: TableIsBehind
        expr: strandline_iceberg_table_lag_seconds > 600
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "an Iceberg table has stalled: check the broker log"
  - name: strandline-jobs
    rules:
      - alert: JobServiceIsDown
        expr: up{job="strandline-jobs"} == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "the job service at {{ $labels.instance }} is down"
      - alert: JobIsFailing
        expr: max without (state) (strandline_job_state{state=~"failed|retrying|lost"}) == 1
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "job {{ $labels.name }} is failing: strandline jobs describe shows the error"
      - alert: JobIsStalled
        expr: strandline_job_stalled == 1
        for: 0m
        labels:
          severity: critical
        annotations:
          summary: "job {{ $labels.name }} has stalled: strandline jobs describe shows what it is waiting for"
      - alert: JobIsMissing
        expr: max by (name) (max_over_time(strandline_job_state{state="running"}[1d])) == 1 unless max by (name) (strandline_job_state{state!="stopped"}) == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "job {{ $labels.name }} ran within the last day, but no service runs it"
      - alert: ReplicationSlotIsGrowing
        expr: strandline_pipeline_wal_bytes > 1e9
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "the slot of capture {{ $labels.pipeline }} retains over 1 GB of WAL"
      - alert: RowsAreRejected
        expr: increase(strandline_pipeline_rows_rejected_total[15m]) > 0
        for: 0m
        labels:
          severity: warning
        annotations:
          summary: "job {{ $labels.pipeline }} is rejecting rows"
  - name: strandline-mirror
    rules:
      - alert: MirrorIsDown
        expr: up{job="strandline-mirror"} == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "the mirror at {{ $labels.instance }} is down"
      - alert: MirrorIsBehind
        expr: time() - strandline_mirror_last_round_timestamp_seconds > 60
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "the copy falls behind: a cluster is unreachable, or a transaction stays open"
      - alert: MirrorTopicIsNotCopied
        expr: strandline_mirror_lag{state=~"failed|stopping"}
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "topic {{ $labels.topic }} is not copied: strandline mirror status says why"
