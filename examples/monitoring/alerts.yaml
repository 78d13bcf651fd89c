# Alert rules for Prometheus: see docs/how-to/metrics.md. Adjust the limits to your service.
groups:
  - name: bothends
    rules:
      - alert: BothendsGaugesMissing
        expr: absent(bothends_database_up)
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "No process reports backlog and dead letters"
          description: "Start `bothends metrics --port 9464`, and let Prometheus scrape it."
      - alert: BothendsDatabaseAway
        expr: max by (outbox) (bothends_database_up) == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "The database of {{ $labels.outbox }} cannot be read"
          description: "Run `bothends health` to see the cause."
      - alert: BothendsBrokerAway
        expr: max by (consumer) (bothends_broker_up) == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "The broker of {{ $labels.consumer }} does not report its lag"
          description: "Run `bothends health` to see the cause. Meanwhile, events wait in the outbox."
      - alert: BothendsNoRelay
        expr: max by (outbox) (bothends_outbox_pending) > 0 and max by (outbox) (bothends_relays_alive) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} events of {{ $labels.outbox }} wait, and no relay is alive"
          description: "Start `bothends relay`."
      - alert: BothendsRelayTrouble
        expr: max by (outbox) (bothends_outbox_troubles) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A relay of {{ $labels.outbox }} has stopped, or cannot use the broker"
          description: "Run `bothends health` to see the cause."
      - alert: BothendsOutboxStalled
        expr: max by (outbox) (bothends_outbox_oldest_age_seconds) > 60
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "An event of {{ $labels.outbox }} has waited for {{ $value | humanizeDuration }}"
          description: "Run `bothends health` to see the cause."
      - alert: BothendsOutboxDead
        expr: max by (outbox) (bothends_outbox_dead) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} events of {{ $labels.outbox }} could not be published"
          description: "See `bothends dead list --outbox`."
      - alert: BothendsLogRetained
        expr: max by (outbox) (bothends_outbox_retained_bytes) > 512 * 1024^2
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The slot of {{ $labels.outbox }} holds back {{ $value | humanize1024 }}B of the write-ahead log"
          description: "Run `bothends health` to see the cause."
      - alert: BothendsNoWorker
        expr: |
          (max by (consumer) (bothends_consumer_work) > 0 and max by (consumer) (bothends_consumer_alive) == 0)
          * on (consumer) group_left (owner, runbook) topk by (consumer) (1, bothends_consumer_info)
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} messages wait for {{ $labels.consumer }}, and no worker is alive"
          description: "Start `bothends work`."
      - alert: BothendsConsumerTrouble
        expr: |
          (max by (consumer) (bothends_consumer_troubles) > 0)
          * on (consumer) group_left (owner, runbook) topk by (consumer) (1, bothends_consumer_info)
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "Workers of {{ $labels.consumer }} have stopped, keep crashing, are stuck, or cannot find a topic"
          description: "Run `bothends health` to see the cause."
      - alert: BothendsConsumerBehind
        expr: |
          (max by (consumer) (bothends_consumer_lag) and max by (consumer) (bothends_consumer_drain_seconds) > 900)
          * on (consumer) group_left (owner, runbook) topk by (consumer) (1, bothends_consumer_info)
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.consumer }} needs more than 15 minutes to work off its lag of {{ $value }}"
          description: "Resume it if it is paused, or add workers."
      - alert: BothendsDeadLetters
        expr: |
          (max by (consumer) (sum without (reason) (bothends_dead_letters) - bothends_dead_letters_on_hold) > 0)
          * on (consumer) group_left (owner, runbook) topk by (consumer) (1, bothends_consumer_info)
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.consumer }} has {{ $value }} dead letters that are not on hold"
          description: "See `bothends dead list --group fingerprint --consumer {{ $labels.consumer }}`."
      - alert: BothendsDeadLetterOld
        expr: |
          (max by (consumer) (bothends_dead_letter_oldest_age_seconds) > 86400)
          * on (consumer) group_left (owner, runbook) topk by (consumer) (1, bothends_consumer_info)
        labels: {severity: critical}
        annotations:
          summary: "A dead letter of {{ $labels.consumer }} has been open for {{ $value | humanizeDuration }}"
          description: "Redrive it, discard it, or put its cause on hold."
      - alert: BothendsEventsMissing
        expr: |
          (max by (consumer) (bothends_events_missing) > 0)
          * on (consumer) group_left (owner, runbook) topk by (consumer) (1, bothends_consumer_info)
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} published events never reached {{ $labels.consumer }}"
          description: "`bothends missing list --consumer {{ $labels.consumer }}` prints the command that sends them again."
      - alert: BothendsManifestsMissing
        expr: |
          (max by (consumer) (bothends_manifests_missing) > 0)
          * on (consumer) group_left (owner, runbook) topk by (consumer) (1, bothends_consumer_info)
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} manifests never reached {{ $labels.consumer }}, so events may be lost"
          description: "`bothends missing list --consumer {{ $labels.consumer }}` prints the command that sends them again."
      - alert: BothendsNotVerified
        expr: |
          (max by (consumer) (bothends_verification_stalled) > 0)
          * on (consumer) group_left (owner, runbook) topk by (consumer) (1, bothends_consumer_info)
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "The events of {{ $labels.consumer }} are no longer verified"
          description: "Run `bothends health` to see the cause."
      - alert: BothendsParkingFull
        expr: |
          (max by (consumer) (bothends_parked_full) == 1)
          * on (consumer) group_left (owner, runbook) topk by (consumer) (1, bothends_consumer_info)
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.consumer }} reads no new messages, because too many are parked"
          description: "See `bothends keys list --consumer {{ $labels.consumer }}`."
      - alert: BothendsSystemUnavailable
        expr: |
          (max by (consumer, system) (bothends_outage_age_seconds) > 300)
          * on (consumer) group_left (owner, runbook) topk by (consumer) (1, bothends_consumer_info)
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.consumer }} has waited {{ $value | humanizeDuration }} for {{ $labels.system }}"
          description: "Its messages wait without using up attempts. `bothends health` warns before the broker deletes them."
      - alert: BothendsJobLate
        expr: |
          (max by (consumer) (bothends_job_late_seconds) > 300)
          * on (consumer) group_left (owner, runbook) topk by (consumer) (1, bothends_consumer_info)
        labels: {severity: warning}
        annotations:
          summary: "The job {{ $labels.consumer }} is {{ $value | humanizeDuration }} late"
          description: "See `bothends status`."
      - alert: BothendsLoopStuck
        expr: bothends_process_live == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "A loop of {{ $labels.instance }} is stuck"
          description: "The process's /livez endpoint names the loop. Restart the process."
      - alert: BothendsRestarting
        expr: increase(bothends_process_restarts_total[10m]) > 3
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.child }} of {{ $labels.instance }} keeps exiting"
          description: "See the lines before child_died in its log."
