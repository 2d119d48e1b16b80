# Alerts on spillgate's metrics. docs/reference/alerts.md explains what to do about each.
# Needs Prometheus 2.42 or later, for keep_firing_for.
#
# All nodes of a cluster must have the same job, and no other node may have it. SpillgatePeerSilent needs a
# scrape_interval and an evaluation_interval of at most 15s, because a silent peer is forgotten after 60s
# (forget_after).
groups:
  - name: spillgate
    rules:
      # one of several clusters is missed for a day
      - alert: SpillgateNotScraped
        expr: |
          absent(spillgate_build_info) or (
            count by (job) (last_over_time(spillgate_build_info[1d]))
              unless on (job) spillgate_build_info
              and on () spillgate_build_info
          )
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "Prometheus has metrics of no spillgate node{{ with $labels.job }} of {{ . }}{{ end }}"

      # leaves out the checks that have alerts of their own, and limits that are switched off
      - alert: SpillgateFindings
        expr: |
          spillgate_findings{check!~"node|peers|clocks|limits|keys|snapshots|access|confirmations|webhooks|(API )?certificate"} > 0
            unless spillgate_findings{check="switches"} <= ignoring (check) group_left () spillgate_limits_off
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "spillgate doctor has findings under {{ $labels.check }} at {{ $labels.instance }}"

      - alert: SpillgateNodeNotScraped
        expr: up == 0 and on (job) count by (job) (spillgate_build_info)
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "Prometheus cannot read the metrics of {{ $labels.instance }}"

      - alert: SpillgatePeerSilent
        expr: spillgate_members{state="silent"} > 0
        for: 30s
        # the other nodes soon forget the peer; SpillgateNodeAway takes over if it stays away
        keep_firing_for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} does not hear from {{ $value }} of its peers"

      # counts silent peers, too: they are members until they are forgotten
      - alert: SpillgateClusterSplit
        expr: |
          count by (job) (spillgate_build_info) - 1
            > on (job) group_right ()
          sum by (job, instance) (spillgate_members{state=~"alive|silent"})
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} shares its limits with fewer than the {{ $value }} other nodes that run"

      - alert: SpillgateBeganAlone
        expr: spillgate_began_alone > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} began without its peers, and grants the whole limit"

      - alert: SpillgateSeedRefuses
        expr: spillgate_seeds_refusing > 0
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} finds nodes of another cluster at its seeds"

      - alert: SpillgateNodeAway
        expr: spillgate_members_away > 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} misses peers that vanished without leaving"

      - alert: SpillgateConfigurationRefused
        expr: spillgate_configuration_refused > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} rejects its changed configuration, and could not start with it"

      - alert: SpillgateDraining
        expr: spillgate_draining > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is drained, and sends its clients away"

      - alert: SpillgateUnconfirmedDenials
        expr: |
          sum by (job, limit) (rate(spillgate_unconfirmed_denials_total[5m]))
            / sum by (job, limit) (rate(spillgate_checks_total[5m]))
            > 0.01
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value | humanizePercentage }} of the checks of {{ $labels.limit }} are denied because peers respond late"

      # a node that starts is unavailable for a moment, which this rate shows for two minutes
      - alert: SpillgateUnavailable
        expr: sum by (job, instance) (rate(spillgate_unavailable_total[2m])) > 0
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} cannot decide, so requests escape the common limit"

      - alert: SpillgateRequestsWait
        expr: max by (job, limit) (spillgate_longest_wait_seconds) > 10
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "requests of {{ $labels.limit }} keep waiting for tokens, now for {{ $value | humanizeDuration }}"

      - alert: SpillgateLimitsDiffer
        expr: spillgate_limits_differing > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has other rules for {{ $value }} limits than some peer"

      - alert: SpillgateRulesDiffer
        expr: spillgate_rules_differing > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $value }} rules of {{ $labels.instance }} differ or are missing at some peer"

      - alert: SpillgateTokensRejected
        expr: increase(spillgate_unauthorized_checks_total[5m]) > 0
        for: 6m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} rejects checks because of their access token"

      - alert: SpillgateLimitOff
        expr: max by (job) (spillgate_limits_off) > 0
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: A limit has been switched off for an hour

      - alert: SpillgateRedisUnavailable
        expr: spillgate_mode{mode="degraded"} == 1
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} decides by itself because Redis or Memcached fails"

      - alert: SpillgateCertificateExpires
        expr: |
          spillgate_certificate_renewal_due_timestamp_seconds < time()
            or spillgate_api_certificate_renewal_due_timestamp_seconds < time()
        labels: { severity: critical }
        annotations:
          summary: "the certificate of {{ $labels.instance }} expires soon and was not renewed"

      - alert: SpillgateSnapshotsFail
        expr: increase(spillgate_snapshots_total{outcome="failed"}[5m]) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} cannot write its snapshots"

      - alert: SpillgateDiskFails
        expr: spillgate_disk_failing == 1
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "the disk of {{ $labels.instance }} cannot be written, or hangs"

      - alert: SpillgateDataSetAside
        expr: spillgate_files_set_aside > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} could not use some of its data, and runs without it"

      - alert: SpillgateUsageForgotten
        expr: spillgate_usage_forgotten_tokens > 0
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} has forgotten usage of {{ $labels.limit }}"

      - alert: SpillgateWebhookBacklog
        expr: spillgate_webhook_oldest_event_seconds > 600
        labels: { severity: warning }
        annotations:
          summary: "events for {{ $labels.webhook }} have waited for ten minutes at {{ $labels.instance }}"

      - alert: SpillgateEventsLost
        expr: increase(spillgate_webhook_lost_events_total[1h]) > 0
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} has dropped events for {{ $labels.webhook }}"

      - alert: SpillgateTableFull
        expr: rate(spillgate_evictions_total[5m]) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} forgets keys that are in use"

      - alert: SpillgateLeasesExpire
        expr: sum by (job, limit) (increase(spillgate_leases_expired_total[5m])) > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "leases of {{ $labels.limit }} keep expiring: their holders die, or neither renew nor release them"

      - alert: SpillgateClockOffset
        expr: abs(spillgate_clock_offset_seconds) > 1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "the clocks of {{ $labels.instance }} and {{ $labels.peer }} are {{ $value | humanizeDuration }} apart"
