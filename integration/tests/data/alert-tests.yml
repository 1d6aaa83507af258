# For `promtool test rules`: a firing and a quiet case for every alert.
rule_files: [../../../docs/ops/alerts.yml]
tests:
  - name: KafkaBrokerDown fires
    interval: 1m
    input_series: [{series: 'up{instance="a",job="kafka"}', values: 0x5}]
    alert_rule_test:
      - alertname: KafkaBrokerDown
        eval_time: 5m
        exp_alerts:
          - exp_labels: {instance: a, job: kafka, severity: critical}
            exp_annotations:
              summary: "Prometheus cannot scrape a"
              description: "Check that the process is running, and read the end of its log."
  - name: KafkaBrokerDown is quiet
    interval: 1m
    input_series: [{series: 'up{instance="a",job="kafka"}', values: 1 1 1 1 1 0}]
    alert_rule_test: [{alertname: KafkaBrokerDown, eval_time: 5m, exp_alerts: []}]

  - name: KafkaNoController fires
    interval: 1m
    input_series: [{series: 'kafka_controller_kafkacontroller_activecontrollercount{instance="a"}', values: 0x5}]
    alert_rule_test:
      - alertname: KafkaNoController
        eval_time: 5m
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations:
              summary: "The cluster has 0 active controllers, expected 1"
              description: "Check that a majority of voters is running and that the voters can reach each other."
  - name: KafkaNoController is quiet
    interval: 1m
    input_series: [{series: 'kafka_controller_kafkacontroller_activecontrollercount{instance="a"}', values: 1x5}]
    alert_rule_test: [{alertname: KafkaNoController, eval_time: 5m, exp_alerts: []}]

  - name: KafkaOfflinePartitions fires
    interval: 1m
    input_series: [{series: 'kafka_controller_kafkacontroller_offlinepartitionscount{instance="a"}', values: 2x5}]
    alert_rule_test:
      - alertname: KafkaOfflinePartitions
        eval_time: 5m
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations:
              summary: "2 partitions have no leader"
              description: "No in-sync replica is available. `kelda topic describe` lists the replicas."
  - name: KafkaOfflinePartitions is quiet
    interval: 1m
    input_series: [{series: 'kafka_controller_kafkacontroller_offlinepartitionscount{instance="a"}', values: 0x5}]
    alert_rule_test: [{alertname: KafkaOfflinePartitions, eval_time: 5m, exp_alerts: []}]

  - name: KafkaUnderReplicatedPartitions fires
    interval: 1m
    input_series: [{series: 'kafka_server_replicamanager_underreplicatedpartitions{instance="a"}', values: 2x6}]
    alert_rule_test:
      - alertname: KafkaUnderReplicatedPartitions
        eval_time: 6m
        exp_alerts:
          - exp_labels: {instance: a, severity: warning}
            exp_annotations:
              summary: "2 partitions led by a are under-replicated"
              description: "A follower is down or cannot keep up with the leader."
  - name: KafkaUnderReplicatedPartitions is quiet
    interval: 1m
    input_series: [{series: 'kafka_server_replicamanager_underreplicatedpartitions{instance="a"}', values: 0x3 2x2}]
    alert_rule_test: [{alertname: KafkaUnderReplicatedPartitions, eval_time: 6m, exp_alerts: []}]

  - name: KafkaOfflineReplicas fires
    interval: 1m
    input_series: [{series: 'kafka_server_replicamanager_offlinereplicacount{instance="a"}', values: 2x5}]
    alert_rule_test:
      - alertname: KafkaOfflineReplicas
        eval_time: 5m
        exp_alerts:
          - exp_labels: {instance: a, severity: critical}
            exp_annotations:
              summary: "2 replicas on a are offline"
              description: "The broker's /healthz names each replica and the cause. See docs/runbook.md."
  - name: KafkaOfflineReplicas is quiet
    interval: 1m
    input_series: [{series: 'kafka_server_replicamanager_offlinereplicacount{instance="a"}', values: 0x5}]
    alert_rule_test: [{alertname: KafkaOfflineReplicas, eval_time: 5m, exp_alerts: []}]

  - name: KeldaTaskStalled fires
    interval: 1m
    input_series: [{series: 'kelda_stalled_tasks{instance="a",task="upload"}', values: 0 2}]
    alert_rule_test:
      - alertname: KeldaTaskStalled
        eval_time: 1m
        exp_alerts:
          - exp_labels: {instance: a, task: upload, severity: warning}
            exp_annotations:
              summary: "Task upload of a makes no progress"
              description: "docs/tasks.md says what the task waits for. If that works, restart the node."
  - name: KeldaTaskStalled is quiet
    interval: 1m
    input_series: [{series: 'kelda_stalled_tasks{instance="a",task="upload"}', values: 1 0}]
    alert_rule_test: [{alertname: KeldaTaskStalled, eval_time: 1m, exp_alerts: []}]

  - name: KeldaStalled fires
    interval: 1m
    input_series: [{series: 'kelda_stalled{instance="a"}', values: 0 1}]
    alert_rule_test:
      - alertname: KeldaStalled
        eval_time: 1m
        exp_alerts:
          - exp_labels: {instance: a, severity: critical}
            exp_annotations:
              summary: "A core or disk of a is stalled"
              description: "The broker's /readyz names the core or log directory. Check the kernel log."
  - name: KeldaStalled is quiet
    interval: 1m
    input_series: [{series: 'kelda_stalled{instance="a"}', values: 1 0}]
    alert_rule_test: [{alertname: KeldaStalled, eval_time: 1m, exp_alerts: []}]

  - name: KeldaDamagedReplicas fires
    interval: 1m
    input_series: [{series: 'kelda_damaged_replicas{instance="a"}', values: 2x5}]
    alert_rule_test:
      - alertname: KeldaDamagedReplicas
        eval_time: 5m
        exp_alerts:
          - exp_labels: {instance: a, severity: critical}
            exp_annotations:
              summary: "2 damaged replicas on a have no leader to repair from"
              description: "The broker's /healthz names the file and the repair command."
  - name: KeldaDamagedReplicas is quiet
    interval: 1m
    input_series: [{series: 'kelda_damaged_replicas{instance="a"}', values: 2 0x4}]
    alert_rule_test: [{alertname: KeldaDamagedReplicas, eval_time: 5m, exp_alerts: []}]

  - name: KeldaReplicaRepaired fires
    interval: 1m
    input_series: [{series: 'kelda_replica_repairs_total{instance="a"}', values: 0x30 1x40}]
    alert_rule_test:
      - alertname: KeldaReplicaRepaired
        eval_time: 70m
        exp_alerts:
          - exp_labels: {instance: a, severity: warning}
            exp_annotations:
              summary: "a repaired a damaged log from its leader"
              description: "Check the disk, then remove the -stray directory that the broker's log names."
  - name: KeldaReplicaRepaired is quiet
    interval: 1m
    input_series: [{series: 'kelda_replica_repairs_total{instance="a"}', values: 0 1x70}]
    alert_rule_test: [{alertname: KeldaReplicaRepaired, eval_time: 70m, exp_alerts: []}]

  - name: KeldaCommittedRecordsTruncated fires
    interval: 1m
    input_series: [{series: 'kelda_committed_truncations_total{instance="a"}', values: _x30 1x40}]
    alert_rule_test:
      - alertname: KeldaCommittedRecordsTruncated
        eval_time: 70m
        exp_alerts:
          - exp_labels: {instance: a, severity: critical}
            exp_annotations:
              summary: "a truncated a log below its high watermark"
              description: "The leader lacks committed records. The broker's log names the -stray directory that holds them."
  - name: KeldaCommittedRecordsTruncated is quiet
    interval: 1m
    input_series: [{series: 'kelda_committed_truncations_total{instance="a"}', values: 0 1x70}]
    alert_rule_test: [{alertname: KeldaCommittedRecordsTruncated, eval_time: 70m, exp_alerts: []}]

  - name: KafkaLogDirectoryOffline fires
    interval: 1m
    input_series: [{series: 'kafka_log_logmanager_offlinelogdirectorycount{instance="a"}', values: 0 2}]
    alert_rule_test:
      - alertname: KafkaLogDirectoryOffline
        eval_time: 1m
        exp_alerts:
          - exp_labels: {instance: a, severity: critical}
            exp_annotations:
              summary: "2 log directories of a are offline"
              description: "A write or fsync failed. The broker's log names the directory and the error. Repair the disk and restart the broker."
  - name: KafkaLogDirectoryOffline is quiet
    interval: 1m
    input_series: [{series: 'kafka_log_logmanager_offlinelogdirectorycount{instance="a"}', values: 0 0}]
    alert_rule_test: [{alertname: KafkaLogDirectoryOffline, eval_time: 1m, exp_alerts: []}]

  - name: KeldaLowSpace fires
    interval: 1m
    input_series: [{series: 'kelda_log_dir_low_space{instance="a",logDirectory="/data"}', values: 1x5}]
    alert_rule_test:
      - alertname: KeldaLowSpace
        eval_time: 5m
        exp_alerts:
          - exp_labels: {instance: a, logDirectory: /data, severity: critical}
            exp_annotations:
              summary: "/data on a is nearly full and rejects writes"
              description: "Free disk space or reduce retention. The broker then accepts writes again without a restart."
  - name: KeldaLowSpace is quiet
    interval: 1m
    input_series: [{series: 'kelda_log_dir_low_space{instance="a",logDirectory="/data"}', values: 0x5}]
    alert_rule_test: [{alertname: KeldaLowSpace, eval_time: 5m, exp_alerts: []}]

  - name: KeldaSetAsideData fires
    interval: 1m
    input_series: [{series: 'kelda_log_dir_set_aside_entries{instance="a",logDirectory="/data"}', values: 1x20}]
    alert_rule_test:
      - alertname: KeldaSetAsideData
        eval_time: 20m
        exp_alerts:
          - exp_labels: {instance: a, logDirectory: /data, severity: warning}
            exp_annotations:
              summary: "/data on a holds data that is set aside"
              description: "It may be the only copy of some records. List it with kelda log set-aside, then restore or purge it."
  - name: KeldaSetAsideData is quiet
    interval: 1m
    input_series: [{series: 'kelda_log_dir_set_aside_entries{instance="a",logDirectory="/data"}', values: 1x5 0x15}]
    alert_rule_test: [{alertname: KeldaSetAsideData, eval_time: 20m, exp_alerts: []}]

  - name: KeldaRetentionPaused fires
    interval: 1m
    input_series: [{series: 'kelda_retention_paused{instance="a"}', values: 1x20}]
    alert_rule_test:
      - alertname: KeldaRetentionPaused
        eval_time: 20m
        exp_alerts:
          - exp_labels: {instance: a, severity: warning}
            exp_annotations:
              summary: "Retention and compaction are paused on a"
              description: "Metadata was lost. Check the topic configs, then delete the cluster-wide config kelda.retention.paused."
  - name: KeldaRetentionPaused is quiet
    interval: 1m
    input_series: [{series: 'kelda_retention_paused{instance="a"}', values: 1x5 0x15}]
    alert_rule_test: [{alertname: KeldaRetentionPaused, eval_time: 20m, exp_alerts: []}]

  - name: KeldaCertificateExpiry fires
    interval: 1m
    input_series: [{series: 'kelda_tls_certificate_expiry_timestamp_seconds{instance="a",listener="SSL",store="keystore",subject="CN=a"}', values: 86400x5}]
    alert_rule_test:
      - alertname: KeldaCertificateExpiry
        eval_time: 1m
        exp_alerts:
          - exp_labels: {instance: a, listener: SSL, subject: CN=a, severity: warning}
            exp_annotations:
              summary: "The certificate CN=a of listener SSL on a expires within 14 days"
              description: "Replace the key store file. The node reloads it without closing connections."
  - name: KeldaCertificateExpiry is quiet
    interval: 1m
    input_series: [{series: 'kelda_tls_certificate_expiry_timestamp_seconds{instance="a",listener="SSL",store="keystore",subject="CN=a"}', values: 1300000x5}]
    alert_rule_test: [{alertname: KeldaCertificateExpiry, eval_time: 1m, exp_alerts: []}]

  - name: KeldaSecurityReloadFailed fires
    interval: 1m
    input_series: [{series: 'kelda_security_reload_failed{instance="a"}', values: 1x10}]
    alert_rule_test:
      - alertname: KeldaSecurityReloadFailed
        eval_time: 6m
        exp_alerts:
          - exp_labels: {instance: a, severity: warning}
            exp_annotations:
              summary: "a cannot apply changed certificates or listener settings"
              description: "The node keeps its previous configuration, and may fail to restart. Its log names the cause."
  - name: KeldaSecurityReloadFailed is quiet
    interval: 1m
    input_series: [{series: 'kelda_security_reload_failed{instance="a"}', values: 1 1 0x8}]
    alert_rule_test: [{alertname: KeldaSecurityReloadFailed, eval_time: 6m, exp_alerts: []}]

  - name: KeldaSpaceForecast fires
    interval: 1m
    input_series: [{series: 'kelda_log_dir_usable_bytes{instance="a",logDirectory="/data"}', values: 1000-1x40}]
    alert_rule_test:
      - alertname: KeldaSpaceForecast
        eval_time: 40m
        exp_alerts:
          - exp_labels: {instance: a, logDirectory: /data, severity: warning}
            exp_annotations:
              summary: "/data on a will be full within a day"
              description: "kafka_log_log_size shows the size of each partition."
  - name: KeldaSpaceForecast is quiet
    interval: 1m
    input_series: [{series: 'kelda_log_dir_usable_bytes{instance="a",logDirectory="/data"}', values: 2000-1x40}]
    alert_rule_test: [{alertname: KeldaSpaceForecast, eval_time: 40m, exp_alerts: []}]

  - name: KafkaConsumerLag fires
    interval: 1m
    input_series: [{series: 'kafka_consumergroup_group_max_lag_seconds{instance="a",group="g"}', values: 900x11}]
    alert_rule_test:
      - alertname: KafkaConsumerLag
        eval_time: 11m
        exp_alerts:
          - exp_labels: {group: g, severity: warning}
            exp_annotations:
              summary: "Group g lags by 15m 0s"
              description: "The consumers are down, stuck, or slower than the producers. If the group has kelda_group_lag_uncommitted_records, this lag is an upper bound."
  - name: KafkaConsumerLag is quiet
    interval: 1m
    input_series: [{series: 'kafka_consumergroup_group_max_lag_seconds{instance="a",group="g"}', values: 600x11}]
    alert_rule_test: [{alertname: KafkaConsumerLag, eval_time: 11m, exp_alerts: []}]

  - name: KeldaConsumerLagUnknown fires
    interval: 1m
    input_series: [{series: 'kelda_group_lag_unknown_partitions{instance="a"}', values: 2x11}]
    alert_rule_test:
      - alertname: KeldaConsumerLagUnknown
        eval_time: 11m
        exp_alerts:
          - exp_labels: {instance: a, severity: warning}
            exp_annotations:
              summary: "a cannot measure the lag of 2 group partitions"
              description: "A partition leader or share coordinator is unavailable. KafkaConsumerLag does not cover these partitions."
  - name: KeldaConsumerLagUnknown is quiet
    interval: 1m
    input_series: [{series: 'kelda_group_lag_unknown_partitions{instance="a"}', values: 2x5 0x5}]
    alert_rule_test: [{alertname: KeldaConsumerLagUnknown, eval_time: 11m, exp_alerts: []}]

  - name: KeldaCoreStalls fires
    interval: 1m
    input_series: [{series: 'kelda_core_stalls_total{instance="a"}', values: 0+2x20}]
    alert_rule_test:
      - alertname: KeldaCoreStalls
        eval_time: 20m
        exp_alerts:
          - exp_labels: {instance: a, severity: warning}
            exp_annotations:
              summary: "The cores of a stalled 20 times in 10 minutes"
              description: "Disk writes block, or the process is starved of CPU."
  - name: KeldaCoreStalls is quiet
    interval: 1m
    input_series: [{series: 'kelda_core_stalls_total{instance="a"}', values: 50x15 55x5}]
    alert_rule_test: [{alertname: KeldaCoreStalls, eval_time: 20m, exp_alerts: []}]

  - name: KeldaDiskSaturated fires
    interval: 1m
    input_series: [{series: 'kelda_log_dir_saturated{instance="a",logDirectory="/d"}', values: 1x16}]
    alert_rule_test:
      - alertname: KeldaDiskSaturated
        eval_time: 16m
        exp_alerts:
          - exp_labels: {instance: a, logDirectory: /d, severity: warning}
            exp_annotations:
              summary: "The disk of /d on a is at its limit"
              description: "kelda cluster status names the limit. Raise it, or add brokers."
  - name: KeldaDiskSaturated is quiet
    interval: 1m
    input_series: [{series: 'kelda_log_dir_saturated{instance="a",logDirectory="/d"}', values: 1x10 0x6}]
    alert_rule_test: [{alertname: KeldaDiskSaturated, eval_time: 16m, exp_alerts: []}]

  - name: KeldaBrokerDemoted fires
    interval: 1m
    input_series: [{series: 'kelda_broker_demoted{instance="a"}', values: 1x6}]
    alert_rule_test:
      - alertname: KeldaBrokerDemoted
        eval_time: 6m
        exp_alerts:
          - exp_labels: {instance: a, severity: warning}
            exp_annotations:
              summary: "a is demoted, and leads only as a last resort"
              description: "Its peers cannot reach it, or it is slow. kelda cluster status shows the evidence."
  - name: KeldaBrokerDemoted is quiet
    interval: 1m
    input_series: [{series: 'kelda_broker_demoted{instance="a"}', values: 1x2 0x5}]
    alert_rule_test: [{alertname: KeldaBrokerDemoted, eval_time: 6m, exp_alerts: []}]

  - name: KeldaIsrInOneRack fires
    interval: 1m
    input_series: [{series: 'kelda_single_rack_isr_partitions{instance="a"}', values: 1x6}]
    alert_rule_test:
      - alertname: KeldaIsrInOneRack
        eval_time: 6m
        exp_alerts:
          - exp_labels: {instance: a, severity: warning}
            exp_annotations:
              summary: "a leads partitions whose ISR is in one rack"
              description: "New records do not survive the loss of that rack. Restore the replicas in the other racks."
  - name: KeldaIsrInOneRack is quiet
    interval: 1m
    input_series: [{series: 'kelda_single_rack_isr_partitions{instance="a"}', values: 1x2 0x5}]
    alert_rule_test: [{alertname: KeldaIsrInOneRack, eval_time: 6m, exp_alerts: []}]

  - name: KeldaPlainEngine fires
    interval: 1m
    input_series: [{series: 'kelda_disk_engine_info{instance="a",engine="plain",reason="seccomp"}', values: 1x61}]
    alert_rule_test:
      - alertname: KeldaPlainEngine
        eval_time: 61m
        exp_alerts:
          - exp_labels: {instance: a, engine: plain, reason: seccomp, severity: info}
            exp_annotations:
              summary: "a runs without io_uring: seccomp"
              description: "Only performance is affected. Check the seccomp profile and kernel.io_uring_disabled."
  - name: KeldaPlainEngine is quiet
    interval: 1m
    input_series: [{series: 'kelda_disk_engine_info{instance="a",engine="plain",reason=""}', values: 1x61}]
    alert_rule_test: [{alertname: KeldaPlainEngine, eval_time: 61m, exp_alerts: []}]

  - name: KafkaRemoteUploadsStalled fires
    interval: 1m
    input_series:
      - {series: 'kafka_server_brokertopicmetrics_remotecopylagsegments{instance="a",topic="t"}', values: 2x35}
      - {series: 'kafka_server_brokertopicmetrics_remotecopybytes_total{instance="a",topic="t"}', values: 9x35}
    alert_rule_test:
      - alertname: KafkaRemoteUploadsStalled
        eval_time: 35m
        exp_alerts:
          - exp_labels: {instance: a, topic: t, severity: critical}
            exp_annotations:
              summary: "a does not upload the segments of t"
              description: "Local retention waits for the uploads, so the disk fills. The broker's log and kelda doctor name the cause. An open transaction or remote.copy.lag.ms also delays uploads."
  - name: KafkaRemoteUploadsStalled is quiet
    interval: 1m
    input_series:
      - {series: 'kafka_server_brokertopicmetrics_remotecopylagsegments{instance="a",topic="t"}', values: 2x35}
      - {series: 'kafka_server_brokertopicmetrics_remotecopybytes_total{instance="a",topic="t"}', values: 0+9x35}
    alert_rule_test: [{alertname: KafkaRemoteUploadsStalled, eval_time: 35m, exp_alerts: []}]

  - name: KafkaRemoteUploadsFallBehind fires
    interval: 1m
    input_series:
      - {series: 'kafka_server_brokertopicmetrics_remotecopylagsegments{instance="a",topic="t"}', values: 20+1x35}
      - {series: 'kafka_server_brokertopicmetrics_remotecopylagbytes{instance="a",topic="t"}', values: 200+10x35}
    alert_rule_test:
      - alertname: KafkaRemoteUploadsFallBehind
        eval_time: 35m
        exp_alerts:
          - exp_labels: {instance: a, topic: t, severity: warning}
            exp_annotations:
              summary: "The uploads of t on a are slower than its producers"
              description: "Check the object store, remote.log.manager.copy.max.bytes.per.second and remote.log.manager.copier.thread.pool.size."
  - name: KafkaRemoteUploadsFallBehind is quiet
    interval: 1m
    input_series:
      - {series: 'kafka_server_brokertopicmetrics_remotecopylagsegments{instance="a",topic="t"}', values: 60-1x35}
      - {series: 'kafka_server_brokertopicmetrics_remotecopylagbytes{instance="a",topic="t"}', values: 600-10x35}
    alert_rule_test: [{alertname: KafkaRemoteUploadsFallBehind, eval_time: 35m, exp_alerts: []}]

  - name: KafkaRemoteReadErrors fires
    interval: 1m
    input_series:
      - {series: 'kafka_server_brokertopicmetrics_remotefetcherrors_total{instance="a",topic="t"}', values: 0+1x15}
    alert_rule_test:
      - alertname: KafkaRemoteReadErrors
        eval_time: 15m
        exp_alerts:
          - exp_labels: {instance: a, topic: t, severity: warning}
            exp_annotations:
              summary: "a cannot read remote segments of t"
              description: "The object store is unavailable, or an object is missing or damaged. The broker's log names the object."
  - name: KafkaRemoteReadErrors is quiet
    interval: 1m
    input_series:
      - {series: 'kafka_server_brokertopicmetrics_remotefetcherrors_total{instance="a",topic="t"}', values: 0x12 1x2}
    alert_rule_test: [{alertname: KafkaRemoteReadErrors, eval_time: 15m, exp_alerts: []}]

  - name: KafkaRemoteDeletesStalled fires
    interval: 1m
    input_series:
      - {series: 'kafka_server_brokertopicmetrics_remotedeletelagsegments{instance="a",topic="t"}', values: 1x61}
    alert_rule_test:
      - alertname: KafkaRemoteDeletesStalled
        eval_time: 61m
        exp_alerts:
          - exp_labels: {instance: a, topic: t, severity: warning}
            exp_annotations:
              summary: "a does not delete the expired segments of t"
              description: "The credentials may lack the permission to delete. The broker's log names the cause."
  - name: KafkaRemoteDeletesStalled is quiet
    interval: 1m
    input_series:
      - {series: 'kafka_server_brokertopicmetrics_remotedeletelagsegments{instance="a",topic="t"}', values: 0x30 1x30}
    alert_rule_test: [{alertname: KafkaRemoteDeletesStalled, eval_time: 61m, exp_alerts: []}]

  - name: KeldaRemoteStorageNotOwned fires
    interval: 1m
    input_series:
      - {series: 'kelda_remote_storage_owned{instance="a"}', values: 0x6}
    alert_rule_test:
      - alertname: KeldaRemoteStorageNotOwned
        eval_time: 6m
        exp_alerts:
          - exp_labels: {instance: a, severity: critical}
            exp_annotations:
              summary: "a may not write to the object store"
              description: "The store is unreachable, or another cluster owns the prefix. The broker's log names the cause."
  - name: KeldaRemoteStorageNotOwned is quiet
    interval: 1m
    input_series:
      - {series: 'kelda_remote_storage_owned{instance="a"}', values: 1x4 0 0}
    alert_rule_test: [{alertname: KeldaRemoteStorageNotOwned, eval_time: 6m, exp_alerts: []}]

  - name: KeldaBackupStale fires
    interval: 1m
    input_series:
      - {series: 'kelda_backup_age_seconds{instance="a"}', values: 0+60x25}
    alert_rule_test:
      - alertname: KeldaBackupStale
        eval_time: 25m
        exp_alerts:
          - exp_labels: {instance: a, severity: warning}
            exp_annotations:
              summary: "a has completed no backup for 15 minutes"
              description: "A restore from the bucket would get old metadata and group offsets. The broker's log names the cause."
  - name: KeldaBackupStale is quiet
    interval: 1m
    input_series:
      - {series: 'kelda_backup_age_seconds{instance="a"}', values: 60x25}
    alert_rule_test: [{alertname: KeldaBackupStale, eval_time: 25m, exp_alerts: []}]

  - name: KeldaBackupWithoutCut fires
    interval: 1m
    input_series:
      - {series: 'kelda_backup_cut_age_seconds{instance="a"}', values: 0+60x25}
    alert_rule_test:
      - alertname: KeldaBackupWithoutCut
        eval_time: 25m
        exp_alerts:
          - exp_labels: {instance: a, severity: warning}
            exp_annotations:
              summary: "a has seen no complete cut of the backup for 15 minutes"
              description: "A restore would discard records or tear transactions. A broker's backup, a tiered partition or a leader is missing."
  - name: KeldaBackupWithoutCut is quiet
    interval: 1m
    input_series:
      - {series: 'kelda_backup_cut_age_seconds{instance="a"}', values: 120x25}
    alert_rule_test: [{alertname: KeldaBackupWithoutCut, eval_time: 25m, exp_alerts: []}]

  - name: KeldaSchemaRegistryNotCurrent fires
    interval: 1m
    input_series:
      - {series: 'kelda_schema_registry_current{instance="a"}', values: 0x6}
    alert_rule_test:
      - alertname: KeldaSchemaRegistryNotCurrent
        eval_time: 6m
        exp_alerts:
          - exp_labels: {instance: a, severity: critical}
            exp_annotations:
              summary: "The schema registry of a cannot read _schemas"
              description: "Check that _schemas has a leader. The broker's log names the cause."
  - name: KeldaSchemaRegistryNotCurrent is quiet
    interval: 1m
    input_series:
      - {series: 'kelda_schema_registry_current{instance="a"}', values: 0 0 1x4}
    alert_rule_test: [{alertname: KeldaSchemaRegistryNotCurrent, eval_time: 6m, exp_alerts: []}]

  - name: KeldaMemoryShareExhausted fires
    interval: 1m
    input_series:
      - {series: 'kelda_memory_waiting{instance="a",kind="read_ahead"}', values: 3x6}
    alert_rule_test:
      - alertname: KeldaMemoryShareExhausted
        eval_time: 6m
        exp_alerts:
          - exp_labels: {instance: a, kind: read_ahead, severity: warning}
            exp_annotations:
              summary: "The memory share read_ahead of a stays exhausted"
              description: "Raise kelda.memory.bytes, or find the clients that send large requests or read slowly."
  - name: KeldaMemoryShareExhausted is quiet
    interval: 1m
    input_series:
      - {series: 'kelda_memory_waiting{instance="a",kind="read_ahead"}', values: 3 3 3 0 3 3 3}
    alert_rule_test: [{alertname: KeldaMemoryShareExhausted, eval_time: 6m, exp_alerts: []}]

  - name: KeldaMirrorStopped fires
    interval: 1m
    input_series:
      - {series: 'kelda_mirror_partitions{instance="a",mirror="m",state="stopped"}', values: 2x12}
    alert_rule_test:
      - alertname: KeldaMirrorStopped
        eval_time: 12m
        exp_alerts:
          - exp_labels: {instance: a, mirror: m, state: stopped, severity: critical}
            exp_annotations:
              summary: "Mirror m has stopped 2 partitions on a"
              description: "The copy is intact, but no longer follows the source. `kelda mirror status` names the cause."
  - name: KeldaMirrorStopped is quiet
    interval: 1m
    input_series:
      - {series: 'kelda_mirror_partitions{instance="a",mirror="m",state="stopped"}', values: 2 0x11}
    alert_rule_test: [{alertname: KeldaMirrorStopped, eval_time: 12m, exp_alerts: []}]

  - name: KeldaMirrorProblems fires
    interval: 1m
    input_series:
      - {series: 'kelda_mirror_problems{instance="a",mirror="m"}', values: 1x12}
    alert_rule_test:
      - alertname: KeldaMirrorProblems
        eval_time: 12m
        exp_alerts:
          - exp_labels: {instance: a, mirror: m, severity: warning}
            exp_annotations:
              summary: "Mirror m has problems on a"
              description: "The source is unreachable, or rejects requests. `kelda mirror status` names the cause."
  - name: KeldaMirrorProblems is quiet
    interval: 1m
    input_series:
      - {series: 'kelda_mirror_problems{instance="a",mirror="m"}', values: 1x5 0 1x5}
    alert_rule_test: [{alertname: KeldaMirrorProblems, eval_time: 12m, exp_alerts: []}]

  - name: KeldaMirrorLag fires
    interval: 1m
    input_series:
      - {series: 'kelda_mirror_lag_seconds{instance="a",mirror="m",topic="t"}', values: 600x12}
    alert_rule_test:
      - alertname: KeldaMirrorLag
        eval_time: 12m
        exp_alerts:
          - exp_labels: {mirror: m, topic: t, severity: warning}
            exp_annotations:
              summary: "The copy of t in mirror m lags by 10m 0s"
              description: "A failover would lose these records."
  - name: KeldaMirrorLag is quiet
    interval: 1m
    input_series:
      - {series: 'kelda_mirror_lag_seconds{instance="a",mirror="m",topic="t"}', values: 5x12}
    alert_rule_test: [{alertname: KeldaMirrorLag, eval_time: 12m, exp_alerts: []}]

  - name: KeldaMirrorLateRecords fires
    interval: 1m
    input_series:
      - {series: 'kelda_mirror_late_records{instance="a",mirror="m"}', values: 7x12}
    alert_rule_test:
      - alertname: KeldaMirrorLateRecords
        eval_time: 12m
        exp_alerts:
          - exp_labels: {instance: a, mirror: m, severity: critical}
            exp_annotations:
              summary: "The source of mirror m has 7 records beyond the cut"
              description: "A producer wrote to the source after the promotion or failover. This cluster lacks those records."
  - name: KeldaMirrorLateRecords is quiet
    interval: 1m
    input_series:
      - {series: 'kelda_mirror_late_records{instance="a",mirror="m"}', values: 0x12}
    alert_rule_test: [{alertname: KeldaMirrorLateRecords, eval_time: 12m, exp_alerts: []}]
