# Alerts for Prometheus. Each says what to look at first.
groups:
  - name: kelda
    rules:
      - alert: KafkaBrokerDown
        expr: up{job="kafka"} == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} is not scraped"
          description: Look whether the process runs and what the last lines of its log say.
      - alert: KafkaNoController
        expr: sum(kafka_controller_kafkacontroller_activecontrollercount) != 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} active controllers, not 1"
          description: Topics and configs cannot change without one. The quorum's thread says in the log why it ended.
      - alert: KafkaOfflinePartitions
        expr: max(kafka_controller_kafkacontroller_offlinepartitionscount) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} partitions have no leader"
          description: Their brokers or log directories are gone. `kelda topic describe` shows which.
      - alert: KafkaUnderReplicatedPartitions
        expr: sum by (instance) (kafka_server_replicamanager_underreplicatedpartitions) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} partitions led by {{ $labels.instance }} lack a replica"
          description: A broker is down, or slower than what is written.
      - alert: KafkaOfflineReplicas
        expr: sum by (instance) (kafka_server_replicamanager_offlinereplicacount) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} partitions of {{ $labels.instance }} are offline"
          description: The broker's /healthz names each replica and the cause. See the runbook in docs/durability.md.
      - alert: KeldaStalled
        expr: kelda_stalled == 1
        labels: {severity: critical}
        annotations:
          summary: "A core or disk of {{ $labels.instance }} makes no progress"
          description: The broker's /readyz names the core or log directory. Check the kernel log.
      - alert: KeldaDamagedReplicas
        expr: kelda_damaged_replicas > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} damaged replicas on {{ $labels.instance }} have no leader to repair from"
          description: The broker's /healthz names the file and the repair command.
      - alert: KeldaReplicaRepaired
        expr: kelda_replica_repairs_total > 0 unless kelda_replica_repairs_total == kelda_replica_repairs_total offset 1h
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} repaired a damaged log from its leader"
          description: Check the disk, then remove the -stray directory that the broker's log names.
      - alert: KeldaCommittedRecordsTruncated
        expr: kelda_committed_truncations_total > 0 unless kelda_committed_truncations_total == kelda_committed_truncations_total offset 1h
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} truncated a log below its high watermark"
          description: The leader lacks committed records. The broker's log names the -stray directory that holds them.
      - alert: KafkaLogDirectoryOffline
        expr: sum by (instance) (kafka_log_logmanager_offlinelogdirectorycount) > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} log directories of {{ $labels.instance }} failed"
          description: A write or a sync failed; the log names the directory and the error. It stays offline until the broker is restarted.
      - alert: KeldaLowSpace
        expr: kelda_log_dir_low_space == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.logDirectory }} of {{ $labels.instance }} is nearly full: producers are refused"
          description: Make space, or shorten the retention of large topics; producers go on by themselves.
      - alert: KeldaSpaceForecast
        expr: predict_linear(kelda_log_dir_usable_bytes[6h], 86400) < 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.logDirectory }} of {{ $labels.instance }} is full within a day at this rate"
          description: Sizes by topic are in kafka_log_log_size.
      - alert: KafkaConsumerLag
        expr: max by (group) (kafka_consumergroup_group_max_lag_seconds) > 600
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.group }} is {{ $value | humanizeDuration }} behind"
          description: Its members are down, stuck, or slower than what is written.
      - alert: KeldaCoreStalls
        expr: increase(kelda_core_stalls_total[10m]) > 10
        labels: {severity: warning}
        annotations:
          summary: "The cores of {{ $labels.instance }} were held up {{ $value | humanize }} times in ten minutes"
          description: The disk blocks writes, or the machine gives the process no CPU.
      - alert: KeldaPlainEngine
        expr: kelda_disk_engine_info{engine="plain", reason!=""} == 1
        for: 1h
        labels: {severity: info}
        annotations:
          summary: "{{ $labels.instance }} runs without io_uring: {{ $labels.reason }}"
          description: Slower, not wrong. A seccomp profile or kernel.io_uring_disabled refuses it.
