# Run: promtool test rules spillgate.rules.test.yml
# Each alert must stay quiet without a reason and before its time has passed, and then fire.
rule_files: [spillgate.rules.yml]
evaluation_interval: 15s

tests:
  - name: no node is scraped any more
    interval: 15s
    input_series:
      - { series: 'spillgate_build_info{job="spillgate", instance="a"}', values: 1x20 }
    alert_rule_test:
      - { alertname: SpillgateNotScraped, eval_time: 5m }
      - alertname: SpillgateNotScraped
        eval_time: 16m
        exp_alerts:
          - exp_labels: { severity: critical }
            exp_annotations: { summary: Prometheus has metrics of no spillgate node }

  - name: a peer is silent, and forgotten
    interval: 15s
    input_series:
      - { series: 'spillgate_members{job="spillgate", instance="a", state="silent"}', values: 0x3 1x3 0x60 }
      - { series: 'spillgate_members{job="spillgate", instance="b", state="silent"}', values: 0x3 1 0x60 }
    alert_rule_test:
      - { alertname: SpillgatePeerSilent, eval_time: 1m15s }
      - alertname: SpillgatePeerSilent
        eval_time: 1m30s
        exp_alerts:
          - exp_labels: { severity: warning, job: spillgate, instance: a, state: silent }
            exp_annotations: { summary: a does not hear from 1 of its peers }
      - alertname: SpillgatePeerSilent
        eval_time: 10m
        exp_alerts:
          - exp_labels: { severity: warning, job: spillgate, instance: a, state: silent }
            exp_annotations: { summary: a does not hear from 1 of its peers }
      - { alertname: SpillgatePeerSilent, eval_time: 13m }

  - name: one of three nodes is by itself, and nodes of another job are of no interest
    interval: 15s
    input_series:
      - { series: 'spillgate_build_info{job="spillgate", instance="a"}', values: 1x40 }
      - { series: 'spillgate_build_info{job="spillgate", instance="b"}', values: 1x40 }
      - { series: 'spillgate_build_info{job="spillgate", instance="c"}', values: 1x40 }
      - { series: 'spillgate_build_info{job="other", instance="d"}', values: 1x40 }
      - { series: 'spillgate_members{job="spillgate", instance="a", state="alive"}', values: 2x40 }
      - { series: 'spillgate_members{job="spillgate", instance="b", state="alive"}', values: 1x40 }
      - { series: 'spillgate_members{job="spillgate", instance="b", state="silent"}', values: 1x40 }
      - { series: 'spillgate_members{job="spillgate", instance="c", state="alive"}', values: 0x40 }
      - { series: 'spillgate_members{job="spillgate", instance="c", state="silent"}', values: 2x3 0x36 }
      - { series: 'spillgate_members{job="other", instance="d", state="alive"}', values: 0x40 }
    alert_rule_test:
      - { alertname: SpillgateClusterSplit, eval_time: 2m45s }
      - alertname: SpillgateClusterSplit
        eval_time: 3m
        exp_alerts:
          - exp_labels: { severity: critical, job: spillgate, instance: c }
            exp_annotations: { summary: c shares its limits with fewer than the 2 other nodes that run }

  - name: a node that ended is missed by nobody
    interval: 15s
    input_series:
      - { series: 'spillgate_build_info{job="spillgate", instance="a"}', values: 1x40 }
      - { series: 'spillgate_build_info{job="spillgate", instance="b"}', values: 1x40 }
      - { series: 'spillgate_build_info{job="spillgate", instance="c"}', values: 1x8 stale }
      - { series: 'spillgate_members{job="spillgate", instance="a", state="alive"}', values: 2x8 1x31 }
      - { series: 'spillgate_members{job="spillgate", instance="b", state="alive"}', values: 2x8 1x31 }
    alert_rule_test:
      - { alertname: SpillgateClusterSplit, eval_time: 9m }

  - name: of login's checks a twentieth is denied as unconfirmed, of api's one in a thousand, and nobody asks for daily
    interval: 1m
    input_series:
      - { series: 'spillgate_unconfirmed_denials_total{job="spillgate", instance="a", limit="login"}', values: 0+5x20 }
      - { series: 'spillgate_checks_total{job="spillgate", instance="a", limit="login", outcome="unconfirmed"}', values: 0+5x20 }
      - { series: 'spillgate_checks_total{job="spillgate", instance="b", limit="login", outcome="allowed"}', values: 0+95x20 }
      - { series: 'spillgate_unconfirmed_denials_total{job="spillgate", instance="a", limit="api"}', values: 0+1x20 }
      - { series: 'spillgate_checks_total{job="spillgate", instance="a", limit="api", outcome="allowed"}', values: 0+1000x20 }
      - { series: 'spillgate_unconfirmed_denials_total{job="spillgate", instance="a", limit="daily"}', values: 0x20 }
      - { series: 'spillgate_checks_total{job="spillgate", instance="a", limit="daily", outcome="allowed"}', values: 0x20 }
    alert_rule_test:
      - { alertname: SpillgateUnconfirmedDenials, eval_time: 10m }
      - alertname: SpillgateUnconfirmedDenials
        eval_time: 15m
        exp_alerts:
          - exp_labels: { severity: warning, job: spillgate, limit: login }
            exp_annotations: { summary: 5% of the checks of login are denied because peers respond late }

  - name: limits differ for longer than a rollout takes
    interval: 1m
    input_series:
      - { series: 'spillgate_limits_differing{job="spillgate", instance="a"}', values: 0 2x20 }
      - { series: 'spillgate_limits_differing{job="spillgate", instance="b"}', values: 0 2x5 0x15 }
    alert_rule_test:
      - { alertname: SpillgateLimitsDiffer, eval_time: 10m }
      - alertname: SpillgateLimitsDiffer
        eval_time: 12m
        exp_alerts:
          - exp_labels: { severity: warning, job: spillgate, instance: a }
            exp_annotations: { summary: a has other rules for 2 limits than some peer }

  - name: rules differ for longer than a rollout takes
    interval: 1m
    input_series:
      - { series: 'spillgate_rules_differing{job="spillgate", instance="a"}', values: 0 2x20 }
      - { series: 'spillgate_rules_differing{job="spillgate", instance="b"}', values: 0 2x5 0x15 }
    alert_rule_test:
      - { alertname: SpillgateRulesDiffer, eval_time: 10m }
      - alertname: SpillgateRulesDiffer
        eval_time: 12m
        exp_alerts:
          - exp_labels: { severity: warning, job: spillgate, instance: a }
            exp_annotations: { summary: 2 rules of a differ or are missing at some peer }

  - name: tokens are rejected again and again, and not only once
    interval: 1m
    input_series:
      - { series: 'spillgate_unauthorized_checks_total{job="spillgate", instance="a"}', values: 0+9x20 }
      - { series: 'spillgate_unauthorized_checks_total{job="spillgate", instance="b"}', values: 0 1x20 }
    alert_rule_test:
      - { alertname: SpillgateTokensRejected, eval_time: 6m }
      - alertname: SpillgateTokensRejected
        eval_time: 8m
        exp_alerts:
          - exp_labels: { severity: critical, job: spillgate, instance: a }
            exp_annotations: { summary: a rejects checks because of their access token }

  - name: a limit is left off
    interval: 1m
    input_series:
      - { series: 'spillgate_limits_off{job="spillgate", instance="a"}', values: 0 1x70 }
      - { series: 'spillgate_limits_off{job="spillgate", instance="b"}', values: 0 1x70 }
    alert_rule_test:
      - { alertname: SpillgateLimitOff, eval_time: 60m }
      - alertname: SpillgateLimitOff
        eval_time: 62m
        exp_alerts:
          - exp_labels: { severity: warning, job: spillgate }
            exp_annotations: { summary: A limit has been switched off for an hour }

  - name: Redis should decide and cannot
    interval: 15s
    input_series:
      - { series: 'spillgate_mode{job="spillgate", instance="a", mode="degraded"}', values: 0x3 1x20 }
      - { series: 'spillgate_mode{job="spillgate", instance="a", mode="redis"}', values: 1x3 0x20 }
      - { series: 'spillgate_mode{job="spillgate", instance="b", mode="redis"}', values: 1x24 }
    alert_rule_test:
      - { alertname: SpillgateRedisUnavailable, eval_time: 1m45s }
      - alertname: SpillgateRedisUnavailable
        eval_time: 2m
        exp_alerts:
          - exp_labels: { severity: warning, job: spillgate, instance: a, mode: degraded }
            exp_annotations: { summary: a decides by itself because Redis or Memcached fails }

  - name: certificates that live for a day, one renewed every 16 hours, one not
    interval: 1h
    input_series:
      - { series: 'spillgate_certificate_renewal_due_timestamp_seconds{job="spillgate", instance="a"}', values: 64800x48 }
      - { series: 'spillgate_certificate_renewal_due_timestamp_seconds{job="spillgate", instance="b"}', values: 64800x15 122400x15 180000x15 }
    alert_rule_test:
      - { alertname: SpillgateCertificateExpires, eval_time: 17h }
      - alertname: SpillgateCertificateExpires
        eval_time: 33h
        exp_alerts:
          - exp_labels: { severity: critical, job: spillgate, instance: a }
            exp_annotations: { summary: the certificate of a expires soon and was not renewed }

  - name: snapshots fail again and again, or failed once
    interval: 1m
    input_series:
      - { series: 'spillgate_snapshots_total{job="spillgate", instance="a", outcome="failed"}', values: 0 0+6x20 }
      - { series: 'spillgate_snapshots_total{job="spillgate", instance="b", outcome="failed"}', values: 0 1x20 }
      - { series: 'spillgate_snapshots_total{job="spillgate", instance="b", outcome="written"}', values: 0+6x20 }
    alert_rule_test:
      - { alertname: SpillgateSnapshotsFail, eval_time: 5m }
      - alertname: SpillgateSnapshotsFail
        eval_time: 12m
        exp_alerts:
          - exp_labels: { severity: warning, job: spillgate, instance: a, outcome: failed }
            exp_annotations: { summary: a cannot write its snapshots }

  - name: a disk fails for minutes, or for a moment
    interval: 1m
    input_series:
      - { series: 'spillgate_disk_failing{job="spillgate", instance="a"}', values: 0 1x5 0x5 }
      - { series: 'spillgate_disk_failing{job="spillgate", instance="b"}', values: 0 0 0 0 1 0x5 }
    alert_rule_test:
      - { alertname: SpillgateDiskFails, eval_time: 2m }
      - alertname: SpillgateDiskFails
        eval_time: 4m
        exp_alerts:
          - exp_labels: { severity: warning, job: spillgate, instance: a }
            exp_annotations: { summary: "the disk of a cannot be written, or hangs" }
      - { alertname: SpillgateDiskFails, eval_time: 8m }

  - name: a file is set aside until somebody removes it, and usage is forgotten
    interval: 1m
    input_series:
      - { series: 'spillgate_files_set_aside{job="spillgate", instance="a"}', values: 1x5 0x5 }
      - { series: 'spillgate_usage_forgotten_tokens{job="spillgate", instance="b", limit="monthly"}', values: _x3 70x5 }
    alert_rule_test:
      - alertname: SpillgateDataSetAside
        eval_time: 2m
        exp_alerts:
          - exp_labels: { severity: warning, job: spillgate, instance: a }
            exp_annotations: { summary: "a could not use some of its data, and runs without it" }
      - { alertname: SpillgateDataSetAside, eval_time: 8m }
      - { alertname: SpillgateUsageForgotten, eval_time: 2m }
      - alertname: SpillgateUsageForgotten
        eval_time: 5m
        exp_alerts:
          - exp_labels: { severity: critical, job: spillgate, instance: b, limit: monthly }
            exp_annotations: { summary: b has forgotten usage of monthly }

  - name: a receiver is down, until the queue is full
    interval: 1m
    input_series:
      - { series: 'spillgate_webhook_oldest_event_seconds{job="spillgate", instance="a", webhook="w"}', values: 0+60x20 0x70 }
      - { series: 'spillgate_webhook_lost_events_total{job="spillgate", instance="a", webhook="w"}', values: 0x15 9x75 }
    alert_rule_test:
      - { alertname: SpillgateWebhookBacklog, eval_time: 10m }
      - alertname: SpillgateWebhookBacklog
        eval_time: 12m
        exp_alerts:
          - exp_labels: { severity: warning, job: spillgate, instance: a, webhook: w }
            exp_annotations: { summary: events for w have waited for ten minutes at a }
      - { alertname: SpillgateEventsLost, eval_time: 12m }
      - alertname: SpillgateEventsLost
        eval_time: 30m
        exp_alerts:
          - exp_labels: { severity: critical, job: spillgate, instance: a, webhook: w }
            exp_annotations: { summary: a has dropped events for w }
      - { alertname: SpillgateEventsLost, eval_time: 85m }

  - name: keys are forgotten all the time
    interval: 1m
    input_series:
      - { series: 'spillgate_evictions_total{job="spillgate", instance="a"}', values: 0+100x20 }
      - { series: 'spillgate_evictions_total{job="spillgate", instance="b"}', values: 7x20 }
    alert_rule_test:
      - { alertname: SpillgateTableFull, eval_time: 10m }
      - alertname: SpillgateTableFull
        eval_time: 12m
        exp_alerts:
          - exp_labels: { severity: warning, job: spillgate, instance: a }
            exp_annotations: { summary: a forgets keys that are in use }

  - name: leases expire again and again, or did once
    interval: 1m
    input_series:
      - { series: 'spillgate_leases_expired_total{job="spillgate", instance="a", limit="jobs"}', values: 0+1x30 }
      - { series: 'spillgate_leases_expired_total{job="spillgate", instance="a", limit="tokens"}', values: 0 40x30 }
    alert_rule_test:
      - { alertname: SpillgateLeasesExpire, eval_time: 14m }
      - alertname: SpillgateLeasesExpire
        eval_time: 18m
        exp_alerts:
          - exp_labels: { severity: warning, job: spillgate, limit: jobs }
            exp_annotations: { summary: "leases of jobs keep expiring: their holders die, or neither renew nor release them" }

  - name: one clock is slow
    interval: 1m
    input_series:
      - { series: 'spillgate_clock_offset_seconds{job="spillgate", instance="a", peer="b"}', values: -90x20 }
      - { series: 'spillgate_clock_offset_seconds{job="spillgate", instance="a", peer="c"}', values: 0.2x20 }
    alert_rule_test:
      - { alertname: SpillgateClockOffset, eval_time: 9m }
      - alertname: SpillgateClockOffset
        eval_time: 11m
        exp_alerts:
          - exp_labels: { severity: warning, job: spillgate, instance: a, peer: b }
            exp_annotations: { summary: the clocks of a and b are 1m 30s apart }

  - name: spillgate_began_alone is set for a moment at b, and for good at a
    interval: 15s
    input_series:
      - { series: 'spillgate_began_alone{job="spillgate", instance="a"}', values: 0x3 1x80 }
      - { series: 'spillgate_began_alone{job="spillgate", instance="b"}', values: 0x3 1x2 0x80 }
    alert_rule_test:
      - { alertname: SpillgateBeganAlone, eval_time: 1m45s }
      - alertname: SpillgateBeganAlone
        eval_time: 16m
        exp_alerts:
          - exp_labels: { severity: critical, job: spillgate, instance: a }
            exp_annotations: { summary: "a began without its peers, and grants the whole limit" }

  - name: spillgate_seeds_refusing is set for a moment at b, and for good at a
    interval: 15s
    input_series:
      - { series: 'spillgate_seeds_refusing{job="spillgate", instance="a"}', values: 0x3 1x80 }
      - { series: 'spillgate_seeds_refusing{job="spillgate", instance="b"}', values: 0x3 1x2 0x80 }
    alert_rule_test:
      - { alertname: SpillgateSeedRefuses, eval_time: 2m45s }
      - alertname: SpillgateSeedRefuses
        eval_time: 16m
        exp_alerts:
          - exp_labels: { severity: critical, job: spillgate, instance: a }
            exp_annotations: { summary: "a finds nodes of another cluster at its seeds" }

  - name: spillgate_members_away is set for a moment at b, and for good at a
    interval: 15s
    input_series:
      - { series: 'spillgate_members_away{job="spillgate", instance="a"}', values: 0x3 1x80 }
      - { series: 'spillgate_members_away{job="spillgate", instance="b"}', values: 0x3 1x2 0x80 }
    alert_rule_test:
      - { alertname: SpillgateNodeAway, eval_time: 2m45s }
      - alertname: SpillgateNodeAway
        eval_time: 16m
        exp_alerts:
          - exp_labels: { severity: warning, job: spillgate, instance: a }
            exp_annotations: { summary: "a misses peers that vanished without leaving" }

  - name: spillgate_configuration_refused is set for a moment at b, and for good at a
    interval: 15s
    input_series:
      - { series: 'spillgate_configuration_refused{job="spillgate", instance="a"}', values: 0x3 1x80 }
      - { series: 'spillgate_configuration_refused{job="spillgate", instance="b"}', values: 0x3 1x2 0x80 }
    alert_rule_test:
      - { alertname: SpillgateConfigurationRefused, eval_time: 1m45s }
      - alertname: SpillgateConfigurationRefused
        eval_time: 16m
        exp_alerts:
          - exp_labels: { severity: critical, job: spillgate, instance: a }
            exp_annotations: { summary: "a rejects its changed configuration, and could not start with it" }

  - name: spillgate_draining is set for a moment at b, and for good at a
    interval: 15s
    input_series:
      - { series: 'spillgate_draining{job="spillgate", instance="a"}', values: 0x3 1x80 }
      - { series: 'spillgate_draining{job="spillgate", instance="b"}', values: 0x3 1x2 0x80 }
    alert_rule_test:
      - { alertname: SpillgateDraining, eval_time: 5m45s }
      - alertname: SpillgateDraining
        eval_time: 16m
        exp_alerts:
          - exp_labels: { severity: warning, job: spillgate, instance: a }
            exp_annotations: { summary: "a is drained, and sends its clients away" }

  - name: one node can't be scraped, one restarts, and targets of another job are of no interest
    interval: 15s
    input_series:
      - { series: 'spillgate_build_info{job="spillgate", instance="a"}', values: 1x80 }
      - { series: 'up{job="spillgate", instance="a"}', values: 1x80 }
      - { series: 'up{job="spillgate", instance="b"}', values: 1x3 0x80 }
      - { series: 'up{job="spillgate", instance="c"}', values: 1x3 0x2 1x80 }
      - { series: 'up{job="other", instance="d"}', values: 0x80 }
    alert_rule_test:
      - { alertname: SpillgateNodeNotScraped, eval_time: 2m45s }
      - alertname: SpillgateNodeNotScraped
        eval_time: 16m
        exp_alerts:
          - exp_labels: { severity: warning, job: spillgate, instance: b }
            exp_annotations: { summary: Prometheus cannot read the metrics of b }

  - name: the certificate of the API is not renewed
    interval: 1m
    input_series:
      - { series: 'spillgate_api_certificate_renewal_due_timestamp_seconds{job="spillgate", instance="a"}', values: 300x10 }
    alert_rule_test:
      - { alertname: SpillgateCertificateExpires, eval_time: 4m }
      - alertname: SpillgateCertificateExpires
        eval_time: 6m
        exp_alerts:
          - exp_labels: { severity: critical, job: spillgate, instance: a }
            exp_annotations: { summary: the certificate of a expires soon and was not renewed }

  - name: b is unavailable for a moment after its start, and a for good
    interval: 15s
    input_series:
      - { series: 'spillgate_unavailable_total{job="spillgate", instance="a", limit="api"}', values: 0+5x80 }
      - { series: 'spillgate_unavailable_total{job="spillgate", instance="b", limit="api"}', values: 0 40x80 }
    alert_rule_test:
      - { alertname: SpillgateUnavailable, eval_time: 5m }
      - alertname: SpillgateUnavailable
        eval_time: 7m
        exp_alerts:
          - exp_labels: { severity: critical, job: spillgate, instance: a }
            exp_annotations: { summary: "a cannot decide, so requests escape the common limit" }

  - name: the queue of jobs stays, and that of api is soon gone
    interval: 15s
    input_series:
      - { series: 'spillgate_longest_wait_seconds{job="spillgate", instance="a", limit="jobs"}', values: 45x80 }
      - { series: 'spillgate_longest_wait_seconds{job="spillgate", instance="a", limit="api"}', values: 45x20 0x60 }
    alert_rule_test:
      - { alertname: SpillgateRequestsWait, eval_time: 9m }
      - alertname: SpillgateRequestsWait
        eval_time: 11m
        exp_alerts:
          - exp_labels: { severity: warning, job: spillgate, limit: jobs }
            exp_annotations: { summary: "requests of jobs keep waiting for tokens, now for 45s" }

  - name: one of two clusters is not scraped any more
    interval: 15s
    input_series:
      - { series: 'spillgate_build_info{job="eu", instance="a"}', values: 1x20 }
      - { series: 'spillgate_build_info{job="us", instance="b"}', values: 1x80 }
    alert_rule_test:
      - { alertname: SpillgateNotScraped, eval_time: 10m }
      - alertname: SpillgateNotScraped
        eval_time: 16m
        exp_alerts:
          - exp_labels: { severity: critical, job: eu }
            exp_annotations: { summary: Prometheus has metrics of no spillgate node of eu }

  - name: findings last, beside a single mistyped request and findings with their own alerts
    interval: 1m
    input_series:
      - { series: 'spillgate_findings{job="spillgate", instance="a", check="names"}', values: 2x15 }
      - { series: 'spillgate_findings{job="spillgate", instance="a", check="switches"}', values: 1x15 }
      - { series: 'spillgate_findings{job="spillgate", instance="a", check="clocks"}', values: 1x15 }
      - { series: 'spillgate_findings{job="other", instance="b", check="names"}', values: 1x5 0x10 }
      - { series: 'spillgate_findings{job="other", instance="b", check="switches"}', values: 1x15 }
      - { series: 'spillgate_limits_off{job="other", instance="b"}', values: 1x15 }
    alert_rule_test:
      - { alertname: SpillgateFindings, eval_time: 9m }
      - alertname: SpillgateFindings
        eval_time: 11m
        exp_alerts:
          - exp_labels: { severity: warning, job: spillgate, instance: a, check: names }
            exp_annotations: { summary: spillgate doctor has findings under names at a }
          - exp_labels: { severity: warning, job: spillgate, instance: a, check: switches }
            exp_annotations: { summary: spillgate doctor has findings under switches at a }
