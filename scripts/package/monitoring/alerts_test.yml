# For promtool test rules. Each alert fires for the cluster raftq-bad, and not for raftq-good, which comes close.
rule_files: [alerts.yml]
tests:
  - name: RaftqNoLeader
    interval: 1m
    input_series:
      - {series: 'raftq_leader_id{job="raftq-bad"}', values: 1 0x9}
      - {series: 'raftq_leader_id{job="raftq-good"}', values: 1 1 1 0 2}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="RaftqNoLeader",alertstate="firing"})
        eval_time: 3m
        exp_samples: [{labels: '{job="raftq-bad"}', value: 1}]

  - name: RaftqNotScraped
    interval: 1m
    input_series:
      - {series: 'up{job="raftq-bad"}', values: 0x9}
      - {series: 'up{job="raftq-good"}', values: 1 1 1 0x6}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="RaftqNotScraped",alertstate="firing"})
        eval_time: 6m
        exp_samples: [{labels: '{job="raftq-bad"}', value: 1}]

  - name: RaftqClusterDown
    interval: 1m
    input_series:
      - {series: 'up{job="raftq-bad"}', values: 0x9}
      - {series: 'up{job="raftq-bad",instance="b"}', values: 0x9}
      - {series: 'up{job="raftq-good"}', values: 0x9}
      - {series: 'up{job="raftq-good",instance="b"}', values: 1x9}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="RaftqClusterDown",alertstate="firing"})
        eval_time: 3m
        exp_samples: [{labels: '{job="raftq-bad"}', value: 1}]

  - name: RaftqMemberDown
    interval: 1m
    input_series:
      - {series: 'raftq_member_alive{job="raftq-bad",member="3"}', values: 0x2 stale}
      - {series: 'raftq_member_alive{job="raftq-bad",instance="b",member="3"}', values: _x3 0x6}
      - {series: 'raftq_member_alive{job="raftq-good",member="3"}', values: 0x2 stale}
      - {series: 'raftq_member_alive{job="raftq-good",instance="b",member="3"}', values: _x3 0 1x5}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="RaftqMemberDown",alertstate="firing"})
        eval_time: 6m
        exp_samples: [{labels: '{job="raftq-bad"}', value: 1}]

  - name: RaftqMemberBehind
    interval: 1m
    input_series:
      - {series: 'raftq_member_lag_entries{job="raftq-bad"}', values: 20000x20}
      - {series: 'raftq_member_alive{job="raftq-bad"}', values: 1x20}
      - {series: 'raftq_member_lag_entries{job="raftq-good"}', values: 20000x20}
      - {series: 'raftq_member_alive{job="raftq-good"}', values: 0x20}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="RaftqMemberBehind",alertstate="firing"})
        eval_time: 16m
        exp_samples: [{labels: '{job="raftq-bad"}', value: 1}]

  - name: RaftqNoFailureTolerated
    interval: 1m
    input_series:
      - {series: 'raftq_failures_tolerated{job="raftq-bad"}', values: 0x9}
      - {series: 'raftq_role{job="raftq-bad"}', values: 2x9}
      - {series: 'raftq_voters{job="raftq-bad"}', values: 3x9}
      - {series: 'raftq_failures_tolerated{job="raftq-bad",instance="b"}', values: 0x9}
      - {series: 'raftq_role{job="raftq-bad",instance="b"}', values: 0x9}
      - {series: 'raftq_voters{job="raftq-bad",instance="b"}', values: 3x9}
      - {series: 'raftq_failures_tolerated{job="raftq-good"}', values: 0x9}
      - {series: 'raftq_role{job="raftq-good"}', values: 2x9}
      - {series: 'raftq_voters{job="raftq-good"}', values: 1x9}
      - {series: 'raftq_failures_tolerated{job="raftq-good",instance="b"}', values: 0x9}
      - {series: 'raftq_role{job="raftq-good",instance="b"}', values: 0x9}
      - {series: 'raftq_voters{job="raftq-good",instance="b"}', values: 3x9}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="RaftqNoFailureTolerated",alertstate="firing"})
        eval_time: 6m
        exp_samples: [{labels: '{job="raftq-bad"}', value: 1}]

  - name: RaftqNotReady
    interval: 1m
    input_series:
      - {series: 'raftq_ready{job="raftq-bad"}', values: 0x20}
      - {series: 'raftq_leader_id{job="raftq-bad"}', values: 1x20}
      - {series: 'raftq_ready{job="raftq-good"}', values: 0x9 1x10}
      - {series: 'raftq_leader_id{job="raftq-good"}', values: 1x20}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="RaftqNotReady",alertstate="firing"})
        eval_time: 16m
        exp_samples: [{labels: '{job="raftq-bad"}', value: 1}]

  - name: RaftqFrequentElections
    interval: 1m
    input_series:
      - {series: 'raftq_term{job="raftq-bad"}', values: 5x60 9x10}
      - {series: 'raftq_term{job="raftq-bad",instance="b"}', values: 5x60 9x10}
      - {series: 'raftq_term{job="raftq-good"}', values: 5x60 8x10}
      - {series: 'raftq_term{job="raftq-good",instance="b"}', values: _x60 0 8x10}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="RaftqFrequentElections",alertstate="firing"})
        eval_time: 70m
        exp_samples: [{labels: '{job="raftq-bad"}', value: 1}]

  - name: RaftqSlowDisk
    interval: 1m
    input_series:
      - {series: 'raftq_sync_seconds_bucket{job="raftq-bad",le="0.100000"}', values: 0+950x20}
      - {series: 'raftq_sync_seconds_bucket{job="raftq-bad",le="1.000000"}', values: 0+1000x20}
      - {series: 'raftq_sync_seconds_bucket{job="raftq-bad",le="+Inf"}', values: 0+1000x20}
      - {series: 'raftq_sync_seconds_bucket{job="raftq-good",le="0.100000"}', values: 0+999x20}
      - {series: 'raftq_sync_seconds_bucket{job="raftq-good",le="1.000000"}', values: 0+1000x20}
      - {series: 'raftq_sync_seconds_bucket{job="raftq-good",le="+Inf"}', values: 0+1000x20}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="RaftqSlowDisk",alertstate="firing"})
        eval_time: 15m
        exp_samples: [{labels: '{job="raftq-bad"}', value: 1}]

  - name: RaftqDigestsDiffer
    interval: 1m
    input_series:
      - {series: 'raftq_digests_differ{job="raftq-bad"}', values: 0 1 0 0}
      - {series: 'raftq_digests_differ{job="raftq-good"}', values: 0x3}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="RaftqDigestsDiffer",alertstate="firing"})
        eval_time: 3m
        exp_samples: [{labels: '{job="raftq-bad"}', value: 1}]

  - name: RaftqDataDamaged
    interval: 1m
    input_series:
      - {series: 'raftq_storage_damaged{job="raftq-bad"}', values: 1x9}
      - {series: 'raftq_storage_damaged{job="raftq-good"}', values: 1 1 1 0x6}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="RaftqDataDamaged",alertstate="firing"})
        eval_time: 6m
        exp_samples: [{labels: '{job="raftq-bad"}', value: 1}]

  - name: RaftqDataRepaired
    interval: 1m
    input_series:
      - {series: 'raftq_repaired_files_total{job="raftq-bad"}', values: 0 0 1 1}
      - {series: 'raftq_repaired_files_total{job="raftq-good"}', values: 0x3}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="RaftqDataRepaired",alertstate="firing"})
        eval_time: 3m
        exp_samples: [{labels: '{job="raftq-bad"}', value: 1}]

  - name: RaftqNearLimit
    interval: 1m
    input_series:
      - {series: 'raftq_machine_bytes{job="raftq-bad"}', values: 81x9}
      - {series: 'raftq_machine_limit_bytes{job="raftq-bad"}', values: 100x9}
      - {series: 'raftq_machine_bytes{job="raftq-good"}', values: 79x9}
      - {series: 'raftq_machine_limit_bytes{job="raftq-good"}', values: 100x9}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="RaftqNearLimit",alertstate="firing"})
        eval_time: 6m
        exp_samples: [{labels: '{job="raftq-bad"}', value: 1}]

  - name: RaftqMemoryLow
    interval: 1m
    input_series:
      # A limit of 1 GiB, with 255 and 256 MiB free.
      - {series: 'raftq_memory_limit_bytes{job="raftq-bad",instance="pod"}', values: 1073741824x9}
      - {series: 'raftq_memory_free_bytes{job="raftq-bad",instance="pod"}', values: 267386880x9}
      - {series: 'raftq_memory_limit_bytes{job="raftq-good",instance="pod"}', values: 1073741824x9}
      - {series: 'raftq_memory_free_bytes{job="raftq-good",instance="pod"}', values: 268435456x9}
      # 16 GiB, with 1 and 2 GiB free.
      - {series: 'raftq_memory_limit_bytes{job="raftq-bad",instance="host"}', values: 17179869184x9}
      - {series: 'raftq_memory_free_bytes{job="raftq-bad",instance="host"}', values: 1073741824x9}
      - {series: 'raftq_memory_limit_bytes{job="raftq-good",instance="host"}', values: 17179869184x9}
      - {series: 'raftq_memory_free_bytes{job="raftq-good",instance="host"}', values: 2147483648x9}
      - {series: 'raftq_memory_limit_bytes{job="raftq-good",instance="unknown"}', values: 0x9}
      - {series: 'raftq_memory_free_bytes{job="raftq-good",instance="unknown"}', values: 0x9}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="RaftqMemoryLow",alertstate="firing"})
        eval_time: 6m
        exp_samples: [{labels: '{job="raftq-bad"}', value: 2}]

  - name: RaftqDiskLow
    interval: 1m
    input_series:
      # An empty queue, with 255 and 256 MiB free.
      - {series: 'raftq_machine_bytes{job="raftq-bad",instance="empty"}', values: 0x9}
      - {series: 'raftq_disk_free_bytes{job="raftq-bad",instance="empty"}', values: 267386880x9}
      - {series: 'raftq_machine_bytes{job="raftq-good",instance="empty"}', values: 0x9}
      - {series: 'raftq_disk_free_bytes{job="raftq-good",instance="empty"}', values: 268435456x9}
      # A queue of 1 GiB, with 4 and 5 GiB free.
      - {series: 'raftq_machine_bytes{job="raftq-bad",instance="full"}', values: 1073741824x9}
      - {series: 'raftq_disk_free_bytes{job="raftq-bad",instance="full"}', values: 4294967296x9}
      - {series: 'raftq_machine_bytes{job="raftq-good",instance="full"}', values: 1073741824x9}
      - {series: 'raftq_disk_free_bytes{job="raftq-good",instance="full"}', values: 5368709120x9}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="RaftqDiskLow",alertstate="firing"})
        eval_time: 6m
        exp_samples: [{labels: '{job="raftq-bad"}', value: 2}]

  - name: RaftqMemoryShort
    interval: 1m
    input_series:
      - {series: 'raftq_memory_is_short{job="raftq-bad"}', values: 1x3}
      - {series: 'raftq_memory_is_short{job="raftq-good"}', values: 0 0 0 1}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="RaftqMemoryShort",alertstate="firing"})
        eval_time: 3m
        exp_samples: [{labels: '{job="raftq-bad"}', value: 1}]

  - name: RaftqProblem
    interval: 1m
    input_series:
      - {series: 'raftq_finding{job="raftq-bad",severity="problem",kind="disk_stalled",member="2"}', values: 1x3}
      - {series: 'raftq_finding{job="raftq-good",severity="problem",kind="disk_full",member="2"}', values: 1x3}
      - {series: 'raftq_finding{job="raftq-good",severity="warning",kind="lagging",member="2"}', values: 1x3}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="RaftqProblem",alertstate="firing"})
        eval_time: 3m
        exp_samples: [{labels: '{job="raftq-bad"}', value: 1}]

  - name: RaftqWarning
    interval: 1m
    input_series:
      - {series: 'raftq_finding{job="raftq-bad",severity="warning",kind="disk_slow",member="2"}', values: 1x20}
      - {series: 'raftq_finding{job="raftq-good",severity="warning",kind="saturated"}', values: 1x5 stale}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="RaftqWarning",alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{job="raftq-bad"}', value: 1}]

  - name: RaftqClockWrong
    interval: 1m
    input_series:
      - {series: 'raftq_clock_offset_seconds{job="raftq-bad"}', values: -5x6}
      - {series: 'raftq_clock_offset_seconds{job="raftq-good"}', values: 4x6}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="RaftqClockWrong",alertstate="firing"})
        eval_time: 6m
        exp_samples: [{labels: '{job="raftq-bad"}', value: 1}]

  - name: RaftqDiskShort
    interval: 1m
    input_series:
      - {series: 'raftq_disk_is_short{job="raftq-bad"}', values: 1x3}
      - {series: 'raftq_disk_is_short{job="raftq-good"}', values: 0 0 0 1}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="RaftqDiskShort",alertstate="firing"})
        eval_time: 3m
        exp_samples: [{labels: '{job="raftq-bad"}', value: 1}]

  - name: RaftqCertificateExpires
    interval: 1m
    input_series:
      # A lifetime of one day, with 4 and 8 hours left.
      - {series: 'raftq_certificate_expires_seconds{job="raftq-bad",instance="day"}', values: 14400x1}
      - {series: 'raftq_certificate_lifetime_seconds{job="raftq-bad",instance="day"}', values: 86400x1}
      - {series: 'raftq_certificate_expires_seconds{job="raftq-good",instance="day"}', values: 28800x1}
      - {series: 'raftq_certificate_lifetime_seconds{job="raftq-good",instance="day"}', values: 86400x1}
      # A lifetime of 365 days, with 72 and 74 days left.
      - {series: 'raftq_certificate_expires_seconds{job="raftq-bad",instance="year"}', values: 6220800x1}
      - {series: 'raftq_certificate_lifetime_seconds{job="raftq-bad",instance="year"}', values: 31536000x1}
      - {series: 'raftq_certificate_expires_seconds{job="raftq-good",instance="year"}', values: 6393600x1}
      - {series: 'raftq_certificate_lifetime_seconds{job="raftq-good",instance="year"}', values: 31536000x1}
      - {series: 'raftq_certificate_expires_seconds{job="raftq-bad",instance="expired"}', values: 1x1}
      - {series: 'raftq_certificate_lifetime_seconds{job="raftq-bad",instance="expired"}', values: 86400x1}
      - {series: 'raftq_certificate_expires_seconds{job="raftq-good",instance="plain"}', values: 0x1}
      - {series: 'raftq_certificate_lifetime_seconds{job="raftq-good",instance="plain"}', values: 0x1}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="RaftqCertificateExpires",alertstate="firing"})
        eval_time: 1m
        exp_samples: [{labels: '{job="raftq-bad"}', value: 3}]

  - name: RaftqCertificateRejected
    interval: 1m
    input_series:
      - {series: 'raftq_certificate_faults_total{job="raftq-bad"}', values: 0x60 1x10}
      - {series: 'raftq_certificate_faults_total{job="raftq-good"}', values: 0 1x70}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="RaftqCertificateRejected",alertstate="firing"})
        eval_time: 70m
        exp_samples: [{labels: '{job="raftq-bad"}', value: 1}]

  - name: RaftqBackupOld
    interval: 1m
    input_series:
      - {series: 'raftq_backup_last_success_seconds{job="raftq-bad"}', values: 1x40}
      - {series: 'raftq_backup_period_seconds{job="raftq-bad"}', values: 600x40}
      - {series: 'raftq_backup_last_success_seconds{job="raftq-good"}', values: 1x19 1200x20}
      - {series: 'raftq_backup_period_seconds{job="raftq-good"}', values: 600x40}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="RaftqBackupOld",alertstate="firing"})
        eval_time: 40m
        exp_samples: [{labels: '{job="raftq-bad"}', value: 1}]

  - name: RaftqBackupMissing
    interval: 1m
    input_series:
      - {series: 'raftq_backup_last_success_seconds{job="raftq-bad"}', values: 0x70}
      - {series: 'raftq_backup_period_seconds{job="raftq-bad"}', values: 600x70}
      - {series: 'raftq_backup_last_success_seconds{job="raftq-good"}', values: 0x70}
      - {series: 'raftq_backup_period_seconds{job="raftq-good"}', values: 0x70}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="RaftqBackupMissing",alertstate="firing"})
        eval_time: 61m
        exp_samples: [{labels: '{job="raftq-bad"}', value: 1}]

  - name: RaftqQueueWaits
    interval: 1m
    input_series:
      - {series: 'raftq_queue_wait_seconds{job="raftq-bad",queue="mail"}', values: 0+60x40}
      - {series: 'raftq_queue_wait_seconds{job="raftq-good",queue="mail"}', values: 0x33 9000x3}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="RaftqQueueWaits",alertstate="firing"})
        eval_time: 35m
        exp_samples: [{labels: '{job="raftq-bad"}', value: 1}]

  - name: RaftqJobsFail
    interval: 1m
    input_series:
      # The first burst of a new task, beside a busy and healthy one.
      - {series: 'raftq_jobs_finished_total{job="raftq-bad",instance="a",queue="pay",task="charge",status="failed"}', values: _x20 0 6x30}
      - {series: 'raftq_jobs_finished_total{job="raftq-bad",instance="a",queue="pay",task="charge",status="completed"}', values: _x20 0 94x30}
      - {series: 'raftq_jobs_finished_total{job="raftq-bad",instance="a",queue="pay",task="charge",status="cancelled"}', values: _x20 0 900x30}
      - {series: 'raftq_jobs_finished_total{job="raftq-bad",instance="a",queue="pay",task="refund",status="completed"}', values: 0+1000x50}
      # Too small a share, too few, and old failures before a restart or a first scrape.
      - {series: 'raftq_jobs_finished_total{job="raftq-good",instance="a",queue="pay",task="charge",status="failed"}', values: 0+4x50}
      - {series: 'raftq_jobs_finished_total{job="raftq-good",instance="b",queue="pay",task="charge",status="completed"}', values: 0+96x50}
      - {series: 'raftq_jobs_finished_total{job="raftq-good",instance="a",queue="pay",task="rare",status="failed"}', values: 0x20 2x30}
      - {series: 'raftq_jobs_finished_total{job="raftq-good",instance="a",queue="pay",task="old",status="failed"}', values: 500x18 stale 0x30}
      - {series: 'raftq_jobs_finished_total{job="raftq-good",instance="b",queue="pay",task="old",status="failed"}', values: _x20 500x30}
    alert_rule_test:
      - alertname: RaftqJobsFail
        eval_time: 23m
        exp_alerts:
          - exp_labels: {job: raftq-bad, queue: pay, task: charge, severity: warning}
            exp_annotations:
              summary: 6% of the charge jobs in the queue pay fail.
              description: See raftq dead list.
      - {alertname: RaftqJobsFail, eval_time: 82m, exp_alerts: []}

  # A rare task that always fails in a busy queue, and single failures of many tasks.
  - name: RaftqJobsFail
    interval: 1m
    input_series:
      - {series: 'raftq_jobs_finished_total{job="raftq-bad",queue="busy",task="rare",status="failed"}', values: 0x9 1x9 2x9 3x9}
      - {series: 'raftq_jobs_finished_total{job="raftq-bad",queue="busy",task="frequent",status="completed"}', values: 0+100x40}
      - {series: 'raftq_jobs_finished_total{job="raftq-bad",queue="spread",task="a",status="failed"}', values: 0x9 1x30}
      - {series: 'raftq_jobs_finished_total{job="raftq-bad",queue="spread",task="b",status="failed"}', values: 0x9 1x30}
      - {series: 'raftq_jobs_finished_total{job="raftq-bad",queue="spread",task="c",status="failed"}', values: 0x9 1x30}
    promql_expr_test:
      - expr: count by (queue, task) (ALERTS{alertname="RaftqJobsFail",alertstate="firing"})
        eval_time: 35m
        exp_samples: [{labels: '{queue="busy",task="rare"}', value: 1}, {labels: '{queue="spread"}', value: 1}]

  - name: RaftqCronFails
    interval: 1m
    input_series:
      - {series: 'raftq_cron_consecutive_failures{job="raftq-bad",cron="backup"}', values: 0x5 1x10}
      - {series: 'raftq_cron_consecutive_failures{job="raftq-good",cron="backup"}', values: 1x10 0x5}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="RaftqCronFails",alertstate="firing"})
        eval_time: 14m
        exp_samples: [{labels: '{job="raftq-bad"}', value: 1}]

  - name: RaftqCronStalled
    interval: 1m
    input_series:
      - {series: 'raftq_cron_stalled{job="raftq-bad",cron="backup"}', values: 0x5 1x10}
      - {series: 'raftq_cron_stalled{job="raftq-good",cron="backup"}', values: 1x10 0x5}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="RaftqCronStalled",alertstate="firing"})
        eval_time: 14m
        exp_samples: [{labels: '{job="raftq-bad"}', value: 1}]

  - name: RaftqCronLosesSlots
    interval: 1m
    input_series:
      - {series: 'raftq_cron_consecutive_lost_slots{job="raftq-bad",cron="backup"}', values: 0x5 1x40}
      - {series: 'raftq_cron_consecutive_lost_slots{job="raftq-good",cron="backup"}', values: 1x20 0 1x25}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="RaftqCronLosesSlots",alertstate="firing"})
        eval_time: 40m
        exp_samples: [{labels: '{job="raftq-bad"}', value: 1}]

  - name: RaftqCronOnFailureFails
    interval: 1m
    input_series:
      - {series: 'raftq_cron_on_failure_errors{job="raftq-bad",cron="backup"}', values: 0x5 1x10}
      - {series: 'raftq_cron_on_failure_errors{job="raftq-good",cron="backup"}', values: 1x10 0x5}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="RaftqCronOnFailureFails",alertstate="firing"})
        eval_time: 14m
        exp_samples: [{labels: '{job="raftq-bad"}', value: 1}]

  - name: RaftqFailedJobsDropped
    interval: 1m
    input_series:
      - {series: 'raftq_dead_dropped_total{job="raftq-bad"}', values: 2x60 3x9}
      - {series: 'raftq_dead_dropped_total{job="raftq-good"}', values: 2x60 0x9}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="RaftqFailedJobsDropped",alertstate="firing"})
        eval_time: 65m
        exp_samples: [{labels: '{job="raftq-bad"}', value: 1}]

  - name: RaftqUpgradeUnfinished
    interval: 1m
    input_series:
      - {series: 'raftq_level_max{job="raftq-bad"}', values: 6x1450}
      - {series: 'raftq_level{job="raftq-bad"}', values: 5x1450}
      - {series: 'raftq_level_max{job="raftq-good"}', values: 6x1450}
      - {series: 'raftq_level{job="raftq-good"}', values: 5x1400 6x50}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="RaftqUpgradeUnfinished",alertstate="firing"})
        eval_time: 1445m
        exp_samples: [{labels: '{job="raftq-bad"}', value: 1}]
