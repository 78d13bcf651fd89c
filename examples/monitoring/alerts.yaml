# Alert rules for Prometheus: see docs/how-to/metrics.md.
groups:
  - name: bothends
    rules:
      # The first two rules pass on every alert of docs/reference/health.md. Their thresholds are bothends settings.
      # A kind that the rules do not name is critical. Alerts about a consumer get its owner and runbook as labels.
      - alert: BothendsCritical
        expr: |
          label_replace(max by (kind, where) (bothends_alerts_firing{kind!~"clock_back|copies|dead_events|held_keys|job_late|left_behind|manifests_missing|new_cause|not_verified|other|outbox_late|paused|redelivered|relay_polls|relay_trouble|slot|slow_drain|system_unavailable|type_ignored|type_misspelt"}), "consumer", "$1", "where", "(.*)")
            * on (consumer) group_left (owner, runbook) topk by (consumer) (1, bothends_consumer_info)
          or on (kind, where) max by (kind, where) (bothends_alerts_firing{kind!~"clock_back|copies|dead_events|held_keys|job_late|left_behind|manifests_missing|new_cause|not_verified|other|outbox_late|paused|redelivered|relay_polls|relay_trouble|slot|slow_drain|system_unavailable|type_ignored|type_misspelt"})
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.where }}: {{ $labels.kind }}"
          description: "`bothends health` or the dashboard shows the cause and the next step."
      - alert: BothendsWarning
        expr: |
          label_replace(max by (kind, where) (bothends_alerts_firing{kind=~"clock_back|copies|dead_events|held_keys|job_late|left_behind|manifests_missing|new_cause|not_verified|other|outbox_late|paused|redelivered|relay_polls|relay_trouble|slot|slow_drain|system_unavailable|type_ignored|type_misspelt"}), "consumer", "$1", "where", "(.*)")
            * on (consumer) group_left (owner, runbook) topk by (consumer) (1, bothends_consumer_info)
          or on (kind, where) max by (kind, where) (bothends_alerts_firing{kind=~"clock_back|copies|dead_events|held_keys|job_late|left_behind|manifests_missing|new_cause|not_verified|other|outbox_late|paused|redelivered|relay_polls|relay_trouble|slot|slow_drain|system_unavailable|type_ignored|type_misspelt"})
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.where }}: {{ $labels.kind }}"
          description: "`bothends health` or the dashboard shows the cause and the next step."
      # The other rules watch the monitoring itself, the disk and single processes.
      - alert: BothendsGaugesMissing
        # Only a process that evaluates the alerts serves this gauge. Without one, the first two rules never fire.
        expr: absent(bothends_alerts_unsent)
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "No process reports the alerts of bothends"
          description: "Start `bothends metrics --port 9464`, and let Prometheus scrape it."
      - alert: BothendsLogRetained
        expr: max by (outbox) (bothends_outbox_retained_bytes) > 512 * 1024^2
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The slot of {{ $labels.outbox }} holds back {{ $value | humanize1024 }}B of the write-ahead log"
          description: "Run `bothends health` to see the cause."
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
