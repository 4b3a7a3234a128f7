# promtool test rules alerts.test.yaml
rule_files: [alerts.yaml]
evaluation_interval: 30s
tests:
  - name: a token that is not refreshed
    interval: 30s
    input_series:
      - series: evermint_late_tokens{job="evermint",instance="a",workspace="default",provider="crm"}
        values: 0x10 1x10
      - series: evermint_late_tokens{job="evermint",instance="a",workspace="default",provider="healthy"}
        values: 0x20
    alert_rule_test:
      - { alertname: EvermintTokenNotRefreshed, eval_time: 5m }
      - alertname: EvermintTokenNotRefreshed
        eval_time: 8m
        exp_alerts:
          - exp_labels: { severity: critical, job: evermint, workspace: default, provider: crm }
            exp_annotations:
              summary: A token of default/crm expires soon and is not refreshed
              runbook: docs/guides/alerts.md#tokens
              description: "`evermint explain crm --workspace default` shows the cause and the remedy."

  - name: a refusal that ends with the first retries
    interval: 30s
    input_series:
      - series: evermint_credentials{job="evermint",instance="a",verdict="needs-reauthorization"}
        values: 0 1 1 0x10
    alert_rule_test:
      - { alertname: EvermintNeedsReauthorization, eval_time: 30s }
      - { alertname: EvermintNeedsReauthorization, eval_time: 1m }

  - name: verdicts
    interval: 30s
    input_series:
      - series: evermint_credentials{job="evermint",instance="a",verdict="needs-reauthorization"}
        values: 0x10 2x10
      - series: evermint_credentials{job="evermint",instance="a",verdict="in-doubt"}
        values: 0x10 1x10
      - series: evermint_credentials{job="evermint",instance="a",verdict="fresh"}
        values: 10x20
    alert_rule_test:
      - { alertname: EvermintNeedsReauthorization, eval_time: 5m }
      - { alertname: EvermintMintInDoubt, eval_time: 5m }
      - alertname: EvermintNeedsReauthorization
        eval_time: 8m
        exp_alerts:
          - exp_labels: { severity: critical, job: evermint }
            exp_annotations:
              summary: 2 credentials need a new authorization by a person
              runbook: docs/guides/alerts.md#tokens
              description: "`evermint provider refresh status` lists them, with a remedy for each."
      - alertname: EvermintMintInDoubt
        eval_time: 8m
        exp_alerts:
          - exp_labels: { severity: warning, job: evermint }
            exp_annotations:
              summary: The result of 1 mints is unknown
              runbook: docs/guides/alerts.md#tokens
              description: Start the replica again that ran the mint, with its disk. Its journal may have the new refresh token.

  - name: a cluster that loses one replica and then its leader
    interval: 30s
    input_series:
      - series: evermint_voters{job="evermint",instance="a"}
        values: 3x30
      - series: evermint_tolerated_failures{job="evermint",instance="a"}
        values: 1x10 0x10 -1x10
      - series: evermint_has_leader{job="evermint",instance="a"}
        values: 1x20 0x10
      # A cluster of one replica tolerates no failure, and that is no news.
      - series: evermint_voters{job="single",instance="b"}
        values: 1x30
      - series: evermint_tolerated_failures{job="single",instance="b"}
        values: 0x30
    alert_rule_test:
      - { alertname: EvermintQuorumAtRisk, eval_time: 5m }
      - { alertname: EvermintNoLeader, eval_time: 8m }
      - alertname: EvermintQuorumAtRisk
        eval_time: 9m
        exp_alerts:
          - exp_labels: { severity: critical, job: evermint }
            exp_annotations:
              summary: The loss of one more replica stops all refreshes
              runbook: docs/guides/alerts.md#replicas
              description: "`evermint cluster status` shows the replicas that do not answer or are impaired. Start, repair or replace them."
      - alertname: EvermintNoLeader
        eval_time: 13m
        exp_alerts:
          - exp_labels: { severity: critical, job: evermint }
            exp_annotations:
              summary: The cluster has no leader, so no token is refreshed
              runbook: docs/guides/alerts.md#replicas
              description: Start the missing replicas. `docs/guides/operations.md` says what to do if a majority is lost.

  - name: a replica that is behind, with a wrong clock
    interval: 30s
    input_series:
      - series: evermint_staleness_seconds{job="evermint",instance="a"}
        values: 0.3x20
      - series: evermint_staleness_seconds{job="evermint",instance="b"}
        values: 0.3x10 40+30x10
      - series: evermint_clock_ahead_seconds{job="evermint",instance="a",replica="1"}
        values: 0.01x20
      - series: evermint_clock_ahead_seconds{job="evermint",instance="a",replica="2"}
        values: 0x10 -90x10
    alert_rule_test:
      - { alertname: EvermintReplicaBehind, eval_time: 5m }
      - { alertname: EvermintClockOff, eval_time: 5m }
      - alertname: EvermintReplicaBehind
        eval_time: 8m
        exp_alerts:
          - exp_labels: { severity: warning, job: evermint, instance: b }
            exp_annotations:
              summary: Replica b is out of contact with the leader or behind it
              runbook: docs/guides/alerts.md#replicas
              description: It stops serving tokens after max_staleness. `evermint doctor` finds the cause.
      - alertname: EvermintClockOff
        eval_time: 9m
        exp_alerts:
          - exp_labels: { severity: warning, job: evermint, replica: "2" }
            exp_annotations:
              summary: The clock of replica 2 is off by 1m 30s
              runbook: docs/guides/alerts.md#replicas
              description: Run NTP on its host.

  - name: a replica whose disk hangs
    interval: 30s
    input_series:
      - series: evermint_replica_impaired{job="evermint",instance="a",replica="2",problem="disk-hangs"}
        values: _x10 1x10
    alert_rule_test:
      - { alertname: EvermintReplicaImpaired, eval_time: 4m }
      - alertname: EvermintReplicaImpaired
        eval_time: 8m
        exp_alerts:
          - exp_labels: { severity: warning, job: evermint, replica: "2", problem: disk-hangs }
            exp_annotations:
              summary: "Replica 2 runs, but makes too little progress: disk-hangs"
              runbook: docs/guides/alerts.md#replicas
              description: Check its disk, and whether the others can connect to its peer address. `evermint cluster status` shows the details.

  - name: an issuer that loses new refresh tokens
    interval: 30s
    input_series:
      - series: evermint_issuer_losing_grants{job="evermint",instance="a",issuer="idp.example.com"}
        values: 0x4 1x20
    alert_rule_test:
      - { alertname: EvermintIssuerLosesGrants, eval_time: 2m }
      - alertname: EvermintIssuerLosesGrants
        eval_time: 3m
        exp_alerts:
          - exp_labels: { severity: critical, job: evermint, issuer: idp.example.com }
            exp_annotations:
              summary: Grants were lost with responses of idp.example.com
              runbook: docs/guides/alerts.md#tokens
              description: "`evermint doctor` says how many, and who has to log in again."

  - name: an issuer that does not answer
    interval: 30s
    input_series:
      - series: evermint_issuer_breaker_open{job="evermint",instance="a",issuer="idp.example.com"}
        values: 0x4 1x20
    alert_rule_test:
      - { alertname: EvermintIssuerUnavailable, eval_time: 2m }
      - alertname: EvermintIssuerUnavailable
        eval_time: 10m
        exp_alerts:
          - exp_labels: { severity: warning, job: evermint, issuer: idp.example.com }
            exp_annotations:
              summary: The issuer idp.example.com does not answer
              runbook: docs/guides/alerts.md#tokens
              description: Tokens are served until they expire. Check the issuer, and DNS, routes and firewalls of the replicas.

  - name: no replica serves tokens, or Prometheus reaches none
    interval: 30s
    input_series:
      - series: evermint_build_info{job="evermint",instance="a"}
        values: 1x10 stale
      - series: evermint_ready{job="evermint",instance="a"}
        values: 1x10 stale
    alert_rule_test:
      - { alertname: EvermintDown, eval_time: 4m }
      - alertname: EvermintDown
        eval_time: 30m
        exp_alerts:
          - exp_labels: { severity: critical, job: evermint }
            exp_annotations:
              summary: No replica serves tokens, or Prometheus reaches none
              runbook: docs/guides/alerts.md#replicas

  - name: replica a does not answer, or is not ready
    interval: 30s
    input_series:
      - series: evermint_build_info{job="evermint",instance="a"}
        values: 1x10 stale
      - series: up{job="evermint",instance="a"}
        values: 1x10 0x90
    alert_rule_test:
      - { alertname: EvermintReplicaDown, eval_time: 4m }
      - alertname: EvermintReplicaDown
        eval_time: 30m
        exp_alerts:
          - exp_labels: { severity: warning, job: evermint, instance: a }
            exp_annotations:
              summary: Replica a does not answer, or is not ready
              runbook: docs/guides/alerts.md#replicas

  - name: more than 5 % of the calls of m fail or meet a limit
    interval: 30s
    input_series:
      - series: evermint_api_requests_total{job="evermint",instance="a",method="m",outcome="ok"}
        values: 0+50x100
      - series: evermint_api_requests_total{job="evermint",instance="a",method="m",outcome="failed"}
        values: 0x10 0+50x90
    alert_rule_test:
      - { alertname: EvermintApiFailing, eval_time: 4m }
      - alertname: EvermintApiFailing
        eval_time: 30m
        exp_alerts:
          - exp_labels: { severity: critical, job: evermint, method: m }
            exp_annotations:
              summary: More than 5 % of the calls of m fail or meet a limit
              runbook: docs/guides/alerts.md#the-api

  - name: most calls take longer than 2.5 seconds
    interval: 30s
    input_series:
      - series: evermint_api_request_duration_seconds_bucket{job="evermint",instance="a",le="2.5"}
        values: 0x100
      - series: evermint_api_request_duration_seconds_bucket{job="evermint",instance="a",le="10"}
        values: 0x10 0+9x90
      - series: evermint_api_request_duration_seconds_bucket{job="evermint",instance="a",le="+Inf"}
        values: 0x10 0+9x90
    alert_rule_test:
      - { alertname: EvermintApiSlow, eval_time: 4m }
      - alertname: EvermintApiSlow
        eval_time: 30m
        exp_alerts:
          - exp_labels: { severity: warning, job: evermint }
            exp_annotations:
              summary: Most calls take longer than 2.5 seconds
              runbook: docs/guides/alerts.md#the-api

  - name: replica a drops connections (limit)
    interval: 30s
    input_series:
      - series: evermint_api_dropped_connections_total{job="evermint",instance="a",reason="limit"}
        values: 0x10 0+1x90
    alert_rule_test:
      - { alertname: EvermintConnectionsDropped, eval_time: 4m }
      - alertname: EvermintConnectionsDropped
        eval_time: 30m
        exp_alerts:
          - exp_labels: { severity: warning, job: evermint, instance: a, reason: limit }
            exp_annotations:
              summary: Replica a drops connections (limit)
              runbook: docs/guides/alerts.md#the-api

  - name: more than a quarter of the mints fail
    interval: 30s
    input_series:
      - series: evermint_mints_total{job="evermint",instance="a",outcome="transient"}
        values: 0x10 0+5x90
    alert_rule_test:
      - { alertname: EvermintMintsFailing, eval_time: 4m }
      - alertname: EvermintMintsFailing
        eval_time: 30m
        exp_alerts:
          - exp_labels: { severity: warning, job: evermint }
            exp_annotations:
              summary: More than a quarter of the mints fail
              runbook: docs/guides/alerts.md#tokens

  - name: an issuer refuses the configuration of a provider or a connector
    interval: 30s
    input_series:
      - series: evermint_connections{job="evermint",instance="a",verdict="misconfigured"}
        values: 0x10 5x90
    alert_rule_test:
      - { alertname: EvermintMisconfigured, eval_time: 4m }
      - alertname: EvermintMisconfigured
        eval_time: 30m
        exp_alerts:
          - exp_labels: { severity: warning, job: evermint }
            exp_annotations:
              summary: An issuer refuses the configuration of a provider or a connector
              runbook: docs/guides/alerts.md#tokens

  - name: the check backups fails on replica a
    interval: 30s
    input_series:
      - series: evermint_check_status{job="evermint",instance="a",check="backups"}
        values: 0x10 2x90
    alert_rule_test:
      - { alertname: EvermintCheckFails, eval_time: 4m }
      - alertname: EvermintCheckFails
        eval_time: 30m
        exp_alerts:
          - exp_labels: { severity: critical, job: evermint, instance: a, check: backups }
            exp_annotations:
              summary: The check backups fails on replica a
              runbook: docs/guides/alerts.md#checks

  - name: sandboxes wait for narrowed tokens
    interval: 30s
    input_series:
      - series: evermint_check_status{job="evermint",instance="a",check="narrowings"}
        values: 0x10 1x90
    alert_rule_test:
      - { alertname: EvermintTasksWithoutTokens, eval_time: 4m }
      - alertname: EvermintTasksWithoutTokens
        eval_time: 30m
        exp_alerts:
          - exp_labels: { severity: critical, job: evermint }
            exp_annotations:
              summary: Sandboxes wait for narrowed tokens
              runbook: docs/guides/alerts.md#tokens

  - name: the check disk has a warning
    interval: 30s
    input_series:
      - series: evermint_check_status{job="evermint",instance="a",check="disk"}
        values: 0x10 1x90
    alert_rule_test:
      - { alertname: EvermintCheckWarns, eval_time: 4m }
      - alertname: EvermintCheckWarns
        eval_time: 30m
        exp_alerts:
          - exp_labels: { severity: warning, job: evermint, check: disk }
            exp_annotations:
              summary: The check disk has a warning
              runbook: docs/guides/alerts.md#checks

  - name: Prometheus cannot reach the agent
    interval: 30s
    input_series:
      - series: up{job="evermint-agent",instance="a"}
        values: 1x10 0x90
    alert_rule_test:
      - { alertname: EvermintAgentDown, eval_time: 4m }
      - alertname: EvermintAgentDown
        eval_time: 30m
        exp_alerts:
          - exp_labels: { severity: warning, job: evermint-agent, instance: a }
            exp_annotations:
              summary: Prometheus cannot reach the agent a
              runbook: docs/guides/alerts.md#shared-agents

  - name: The agent has lost the cluster and cannot admit new sandboxes
    interval: 30s
    input_series:
      - series: evermint_agent_disconnected{job="evermint-agent",instance="a"}
        values: 0x10 1x90
    alert_rule_test:
      - { alertname: EvermintAgentDisconnected, eval_time: 4m }
      - alertname: EvermintAgentDisconnected
        eval_time: 30m
        exp_alerts:
          - exp_labels: { severity: critical, job: evermint-agent, instance: a }
            exp_annotations:
              summary: The agent a has lost the cluster and cannot admit new sandboxes
              runbook: docs/guides/alerts.md#shared-agents

  - name: The agent gets no updates for a running sandbox
    interval: 30s
    input_series:
      - series: evermint_agent_staleness_seconds{job="evermint-agent",instance="a"}
        values: 15x10 30+30x90
    alert_rule_test:
      - { alertname: EvermintAgentStale, eval_time: 4m }
      - alertname: EvermintAgentStale
        eval_time: 30m
        exp_alerts:
          - exp_labels: { severity: critical, job: evermint-agent, instance: a }
            exp_annotations:
              summary: The agent a gets no updates for a running sandbox
              runbook: docs/guides/alerts.md#shared-agents

  - name: Calls through the agent are missing in the record
    interval: 30s
    input_series:
      - series: evermint_agent_unreported_total{job="evermint-agent",instance="a"}
        values: 0x10 1+1x90
    alert_rule_test:
      - { alertname: EvermintAgentLosesCalls, eval_time: 4m }
      - alertname: EvermintAgentLosesCalls
        eval_time: 30m
        exp_alerts:
          - exp_labels: { severity: warning, job: evermint-agent, instance: a }
            exp_annotations:
              summary: Calls through the agent a are missing in the record
              runbook: docs/guides/alerts.md#shared-agents
