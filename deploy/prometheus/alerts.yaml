# Alerts for Prometheus. Each cluster has to be a job of its own. docs/guides/alerts.md has the runbooks.
groups:
  - name: evermint
    rules:
      - alert: EvermintTokenNotRefreshed
        expr: max by (job, workspace, provider) (evermint_late_tokens) > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: A token of {{ $labels.workspace }}/{{ $labels.provider }} expires soon and is not refreshed
          runbook: docs/guides/alerts.md#tokens
          description: "`evermint explain {{ $labels.provider }} --workspace {{ $labels.workspace }}` shows the cause and the remedy."

      - alert: EvermintNeedsReauthorization
        expr: max by (job) (evermint_credentials{verdict="needs-reauthorization"}) > 0
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "{{ $value }} credentials need a new authorization by a person"
          runbook: docs/guides/alerts.md#tokens
          description: "`evermint provider refresh status` lists them, with a remedy for each."

      - alert: EvermintMintInDoubt
        expr: max by (job) (evermint_credentials{verdict="in-doubt"}) > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: The result of {{ $value }} mints is unknown
          runbook: docs/guides/alerts.md#tokens
          description: Start the replica again that ran the mint, with its disk. Its journal may have the new refresh token.

      - alert: EvermintQuorumAtRisk
        expr: min by (job) (evermint_tolerated_failures) < 1 and max by (job) (evermint_voters) > 1
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: The loss of one more replica stops all refreshes
          runbook: docs/guides/alerts.md#replicas
          description: "`evermint cluster status` shows the replicas that do not answer or are impaired. Start, repair or replace them."

      - alert: EvermintNoLeader
        expr: max by (job) (evermint_has_leader) == 0
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: The cluster has no leader, so no token is refreshed
          runbook: docs/guides/alerts.md#replicas
          description: Start the missing replicas. `docs/guides/operations.md` says what to do if a majority is lost.

      - alert: EvermintReplicaBehind
        expr: evermint_staleness_seconds > 30
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: Replica {{ $labels.instance }} is out of contact with the leader or behind it
          runbook: docs/guides/alerts.md#replicas
          description: It stops serving tokens after max_staleness. `evermint doctor` finds the cause.

      - alert: EvermintReplicaImpaired
        expr: max by (job, replica, problem) (evermint_replica_impaired) > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "Replica {{ $labels.replica }} runs, but makes too little progress: {{ $labels.problem }}"
          runbook: docs/guides/alerts.md#replicas
          description: Check its disk, and whether the others can connect to its peer address. `evermint cluster status` shows the details.

      - alert: EvermintClockOff
        expr: max by (job, replica) (abs(evermint_clock_ahead_seconds)) > 5
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: The clock of replica {{ $labels.replica }} is off by {{ $value | humanizeDuration }}
          runbook: docs/guides/alerts.md#replicas
          description: Run NTP on its host.

      - alert: EvermintIssuerLosesGrants
        expr: max by (job, issuer) (evermint_issuer_losing_grants) > 0
        labels: { severity: critical }
        annotations:
          summary: Grants were lost with responses of {{ $labels.issuer }}
          runbook: docs/guides/alerts.md#tokens
          description: "`evermint doctor` says how many, and who has to log in again."

      - alert: EvermintIssuerUnavailable
        expr: max by (job, issuer) (evermint_issuer_breaker_open) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: The issuer {{ $labels.issuer }} does not answer
          runbook: docs/guides/alerts.md#tokens
          description: Tokens are served until they expire. Check the issuer, and DNS, routes and firewalls of the replicas.

      # Dead replicas report nothing. A job counts as a cluster if it was one within a day, or has the name.
      - alert: EvermintDown
        expr: >-
          group by (job) (last_over_time(evermint_build_info[1d]) or up{job=~".*evermint.*", job!~".*-agent"})
          unless on (job) evermint_ready == 1
          or absent(last_over_time(evermint_build_info[1d])) unless on () up{job=~".*evermint.*", job!~".*-agent"}
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: No replica serves tokens, or Prometheus reaches none
          runbook: docs/guides/alerts.md#replicas

      - alert: EvermintReplicaDown
        expr: up == 0 and on (job) group by (job) (last_over_time(evermint_build_info[1d])) or evermint_ready == 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: Replica {{ $labels.instance }} does not answer, or is not ready
          runbook: docs/guides/alerts.md#replicas

      - alert: EvermintApiFailing
        expr: >-
          sum by (job, method) (increase(evermint_api_requests_total{outcome=~"failed|limited"}[2m])) > 3
          > 0.05 * sum by (job, method) (increase(evermint_api_requests_total[2m]))
        for: 3m
        labels: { severity: critical }
        annotations:
          summary: More than 5 % of the calls of {{ $labels.method }} fail or meet a limit
          runbook: docs/guides/alerts.md#the-api

      - alert: EvermintApiSlow
        expr: histogram_quantile(0.5, sum by (job, le) (rate(evermint_api_request_duration_seconds_bucket[5m]))) > 2.5
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: Most calls take longer than 2.5 seconds
          runbook: docs/guides/alerts.md#the-api

      - alert: EvermintConnectionsDropped
        expr: >-
          increase(evermint_api_dropped_connections_total{reason!="tls"}[10m]) > 0
          or increase(evermint_api_dropped_connections_total{reason="tls"}[10m]) > 100
        labels: { severity: warning }
        annotations:
          summary: Replica {{ $labels.instance }} drops connections ({{ $labels.reason }})
          runbook: docs/guides/alerts.md#the-api

      - alert: EvermintMintsFailing
        expr: >-
          sum by (job) (increase(evermint_mints_total{outcome!="success"}[5m])) > 10
          > 0.25 * sum by (job) (increase(evermint_mints_total[5m]))
        for: 6m
        labels: { severity: warning }
        annotations:
          summary: More than a quarter of the mints fail
          runbook: docs/guides/alerts.md#tokens

      - alert: EvermintMisconfigured
        expr: max by (job) (evermint_credentials{verdict="misconfigured"} or evermint_connections{verdict="misconfigured"}) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: An issuer refuses the configuration of a provider or a connector
          runbook: docs/guides/alerts.md#tokens

      - alert: EvermintCheckFails
        expr: evermint_check_status == 2
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: The check {{ $labels.check }} fails on replica {{ $labels.instance }}
          runbook: docs/guides/alerts.md#checks

      - alert: EvermintTasksWithoutTokens
        expr: max by (job) (avg_over_time(evermint_check_status{check="narrowings"}[2m])) > 0.5
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: Sandboxes wait for narrowed tokens
          runbook: docs/guides/alerts.md#tokens

      - alert: EvermintCheckWarns
        expr: max by (job, check) (evermint_check_status{check!~"api|connections|narrowings"} == 1)
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: The check {{ $labels.check }} has a warning
          runbook: docs/guides/alerts.md#checks

      - alert: EvermintAgentDown
        expr: up{job=~".*evermint.*-agent"} == 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: Prometheus cannot reach the agent {{ $labels.instance }}
          runbook: docs/guides/alerts.md#shared-agents

      - alert: EvermintAgentDisconnected
        expr: evermint_agent_disconnected == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: The agent {{ $labels.instance }} has lost the cluster and cannot admit new sandboxes
          runbook: docs/guides/alerts.md#shared-agents

      - alert: EvermintAgentStale
        expr: evermint_agent_staleness_seconds > 60
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: The agent {{ $labels.instance }} gets no updates for a running sandbox
          runbook: docs/guides/alerts.md#shared-agents

      - alert: EvermintAgentLosesCalls
        expr: increase(evermint_agent_unreported_total[15m]) > 0 or increase(evermint_agent_unlogged_total[15m]) > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: Calls through the agent {{ $labels.instance }} are missing in the record
          runbook: docs/guides/alerts.md#shared-agents
