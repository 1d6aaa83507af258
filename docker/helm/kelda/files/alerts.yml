# Prometheus alerting rules. Each description names the first thing to check.
groups:
  - name: kelda
    rules:
      - alert: KafkaBrokerDown
        expr: up{job="kafka"} == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Prometheus cannot scrape {{ $labels.instance }}"
          description: "Check that the process is running, and read the end of its log."
      - alert: KafkaNoController
        expr: sum(kafka_controller_kafkacontroller_activecontrollercount) != 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The cluster has {{ $value }} active controllers, expected 1"
          description: "Check that a majority of voters is running and that the voters can reach each other."
      - alert: KafkaOfflinePartitions
        expr: max(kafka_controller_kafkacontroller_offlinepartitionscount) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} partitions have no leader"
          description: "No in-sync replica is available. `kelda topic describe` lists the replicas."
      - alert: KafkaUnderReplicatedPartitions
        expr: sum by (instance) (kafka_server_replicamanager_underreplicatedpartitions) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} partitions led by {{ $labels.instance }} are under-replicated"
          description: "A follower is down or cannot keep up with the leader."
      - alert: KafkaOfflineReplicas
        expr: sum by (instance) (kafka_server_replicamanager_offlinereplicacount) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} replicas on {{ $labels.instance }} are offline"
          description: "The broker's /healthz names each replica and the cause. See docs/runbook.md."
      - alert: KeldaStalled
        expr: kelda_stalled == 1
        labels: {severity: critical}
        annotations:
          summary: "A core or disk of {{ $labels.instance }} is stalled"
          description: "The broker's /readyz names the core or log directory. Check the kernel log."
      - alert: KeldaTaskStalled
        expr: kelda_stalled_tasks > 0
        labels: {severity: warning}
        annotations:
          summary: "Task {{ $labels.task }} of {{ $labels.instance }} makes no progress"
          description: "docs/tasks.md says what the task waits for. If that works, restart the node."
      - alert: KeldaDamagedReplicas
        expr: kelda_damaged_replicas > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} damaged replicas on {{ $labels.instance }} have no leader to repair from"
          description: "The broker's /healthz names the file and the repair command."
      - alert: KeldaReplicaRepaired
        expr: kelda_replica_repairs_total > 0 unless kelda_replica_repairs_total == kelda_replica_repairs_total offset 1h
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} repaired a damaged log from its leader"
          description: "Check the disk, then remove the -stray directory that the broker's log names."
      - alert: KeldaCommittedRecordsTruncated
        expr: kelda_committed_truncations_total > 0 unless kelda_committed_truncations_total == kelda_committed_truncations_total offset 1h
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} truncated a log below its high watermark"
          description: "The leader lacks committed records. The broker's log names the -stray directory that holds them."
      - alert: KafkaLogDirectoryOffline
        expr: sum by (instance) (kafka_log_logmanager_offlinelogdirectorycount) > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} log directories of {{ $labels.instance }} are offline"
          description: "A write or fsync failed. The broker's log names the directory and the error. Repair the disk and restart the broker."
      - alert: KeldaLowSpace
        expr: kelda_log_dir_low_space == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.logDirectory }} on {{ $labels.instance }} is nearly full and rejects writes"
          description: "Free disk space or reduce retention. The broker then accepts writes again without a restart."
      - alert: KeldaSetAsideData
        expr: kelda_log_dir_set_aside_entries > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.logDirectory }} on {{ $labels.instance }} holds data that is set aside"
          description: "It may be the only copy of some records. List it with kelda log set-aside, then restore or purge it."
      - alert: KeldaRetentionPaused
        expr: kelda_retention_paused > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Retention and compaction are paused on {{ $labels.instance }}"
          description: "Metadata was lost. Check the topic configs, then delete the cluster-wide config kelda.retention.paused."
      - alert: KeldaSpaceForecast
        expr: predict_linear(kelda_log_dir_usable_bytes[6h], 86400) < 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.logDirectory }} on {{ $labels.instance }} will be full within a day"
          description: "kafka_log_log_size shows the size of each partition."
      - alert: KafkaRemoteUploadsStalled
        expr: kafka_server_brokertopicmetrics_remotecopylagsegments{topic!=""} > 0 and increase(kafka_server_brokertopicmetrics_remotecopybytes_total{topic!=""}[15m]) == 0
        for: 15m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} does not upload the segments of {{ $labels.topic }}"
          description: "Local retention waits for the uploads, so the disk fills. The broker's log and kelda doctor name the cause. An open transaction or remote.copy.lag.ms also delays uploads."
      - alert: KafkaRemoteUploadsFallBehind
        expr: kafka_server_brokertopicmetrics_remotecopylagsegments{topic!=""} > 10 and deriv(kafka_server_brokertopicmetrics_remotecopylagbytes{topic!=""}[30m]) > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "The uploads of {{ $labels.topic }} on {{ $labels.instance }} are slower than its producers"
          description: "Check the object store, remote.log.manager.copy.max.bytes.per.second and remote.log.manager.copier.thread.pool.size."
      - alert: KafkaRemoteReadErrors
        expr: increase(kafka_server_brokertopicmetrics_remotefetcherrors_total{topic!=""}[5m]) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot read remote segments of {{ $labels.topic }}"
          description: "The object store is unavailable, or an object is missing or damaged. The broker's log names the object."
      - alert: KafkaRemoteDeletesStalled
        expr: kafka_server_brokertopicmetrics_remotedeletelagsegments{topic!=""} > 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} does not delete the expired segments of {{ $labels.topic }}"
          description: "The credentials may lack the permission to delete. The broker's log names the cause."
      - alert: KeldaRemoteStorageNotOwned
        expr: kelda_remote_storage_owned == 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} may not write to the object store"
          description: "The store is unreachable, or another cluster owns the prefix. The broker's log names the cause."
      - alert: KeldaBackupStale
        expr: kelda_backup_age_seconds > 900
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has completed no backup for 15 minutes"
          description: "A restore from the bucket would get old metadata and group offsets. The broker's log names the cause."
      - alert: KeldaBackupWithoutCut
        expr: kelda_backup_cut_age_seconds > 900
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has seen no complete cut of the backup for 15 minutes"
          description: "A restore would discard records or tear transactions. A broker's backup, a tiered partition or a leader is missing."
      - alert: KeldaSchemaRegistryNotCurrent
        expr: kelda_schema_registry_current == 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "The schema registry of {{ $labels.instance }} cannot read _schemas"
          description: "Check that _schemas has a leader. The broker's log names the cause."
      - alert: KeldaMemoryShareExhausted
        expr: kelda_memory_waiting > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The memory share {{ $labels.kind }} of {{ $labels.instance }} stays exhausted"
          description: "Raise kelda.memory.bytes, or find the clients that send large requests or read slowly."
      - alert: KeldaCertificateExpiry
        expr: min by (instance, listener, subject) (kelda_tls_certificate_expiry_timestamp_seconds{store="keystore"}) - time() < 14 * 86400
        labels: {severity: warning}
        annotations:
          summary: "The certificate {{ $labels.subject }} of listener {{ $labels.listener }} on {{ $labels.instance }} expires within 14 days"
          description: "Replace the key store file. The node reloads it without closing connections."
      - alert: KeldaSecurityReloadFailed
        expr: kelda_security_reload_failed == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot apply changed certificates or listener settings"
          description: "The node keeps its previous configuration, and may fail to restart. Its log names the cause."
      - alert: KafkaConsumerLag
        expr: max by (group) (kafka_consumergroup_group_max_lag_seconds) > 600
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Group {{ $labels.group }} lags by {{ $value | humanizeDuration }}"
          description: "The consumers are down, stuck, or slower than the producers. If the group has kelda_group_lag_uncommitted_records, this lag is an upper bound."
      - alert: KeldaConsumerLagUnknown
        expr: kelda_group_lag_unknown_partitions > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot measure the lag of {{ $value }} group partitions"
          description: "A partition leader or share coordinator is unavailable. KafkaConsumerLag does not cover these partitions."
      - alert: KeldaMirrorStopped
        expr: kelda_mirror_partitions{state="stopped"} > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Mirror {{ $labels.mirror }} has stopped {{ $value }} partitions on {{ $labels.instance }}"
          description: "The copy is intact, but no longer follows the source. `kelda mirror status` names the cause."
      - alert: KeldaMirrorProblems
        expr: kelda_mirror_problems > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Mirror {{ $labels.mirror }} has problems on {{ $labels.instance }}"
          description: "The source is unreachable, or rejects requests. `kelda mirror status` names the cause."
      - alert: KeldaMirrorLag
        expr: max by (mirror, topic) (kelda_mirror_lag_seconds) > 300
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The copy of {{ $labels.topic }} in mirror {{ $labels.mirror }} lags by {{ $value | humanizeDuration }}"
          description: "A failover would lose these records."
      - alert: KeldaMirrorLateRecords
        expr: kelda_mirror_late_records > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "The source of mirror {{ $labels.mirror }} has {{ $value }} records beyond the cut"
          description: "A producer wrote to the source after the promotion or failover. This cluster lacks those records."
      - alert: KeldaCoreStalls
        expr: increase(kelda_core_stalls_total[10m]) > 10
        labels: {severity: warning}
        annotations:
          summary: "The cores of {{ $labels.instance }} stalled {{ $value | humanize }} times in 10 minutes"
          description: "Disk writes block, or the process is starved of CPU."
      - alert: KeldaDiskSaturated
        expr: kelda_log_dir_saturated == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The disk of {{ $labels.logDirectory }} on {{ $labels.instance }} is at its limit"
          description: "kelda cluster status names the limit. Raise it, or add brokers."
      - alert: KeldaBrokerDemoted
        expr: kelda_broker_demoted == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is demoted, and leads only as a last resort"
          description: "Its peers cannot reach it, or it is slow. kelda cluster status shows the evidence."
      - alert: KeldaIsrInOneRack
        expr: kelda_single_rack_isr_partitions > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} leads partitions whose ISR is in one rack"
          description: "New records do not survive the loss of that rack. Restore the replicas in the other racks."
      - alert: KeldaPlainEngine
        expr: kelda_disk_engine_info{engine="plain", reason!=""} == 1
        for: 1h
        labels: {severity: info}
        annotations:
          summary: "{{ $labels.instance }} runs without io_uring: {{ $labels.reason }}"
          description: "Only performance is affected. Check the seccomp profile and kernel.io_uring_disabled."
