# promtool test rules alerts_test.yml
# Samples are 30 s apart, and each fault begins with sample 11, at 5m30s. A rule must be quiet
# until the fault has lasted for its `for` period, and then fire.
# TestAlertsUnderTheChart repeats the cases of the jobs kvcluster and routers with the chart's labels. Each alert needs one.
rule_files: [alerts.yml]
evaluation_interval: 30s
tests:
  - name: KVClusterDown when the targets vanish
    interval: 30s
    input_series:
      - {series: 'kvcluster_ready{instance="n1", job="kvcluster"}', values: 1x10 stale}
      - {series: 'kvcluster_ready{instance="n2", job="kvcluster"}', values: 1x2 stale}
    promql_expr_test:
      - {expr: 'ALERTS{alertname="KVClusterDown", alertstate="firing"}', eval_time: 6m}
      - expr: 'ALERTS{alertname="KVClusterDown", alertstate="firing"}'
        eval_time: 7m
        exp_samples:
          - {labels: 'ALERTS{alertname="KVClusterDown", alertstate="firing", severity="page", job="kvcluster"}', value: 1}
  - name: KVClusterDown when no node is ready
    interval: 30s
    input_series:
      - {series: 'kvcluster_ready{instance="n1", job="kvcluster"}', values: 1x10 0x80}
    promql_expr_test:
      - {expr: 'ALERTS{alertname="KVClusterDown", alertstate="firing"}', eval_time: 6m}
      - expr: 'ALERTS{alertname="KVClusterDown", alertstate="firing"}'
        eval_time: 7m
        exp_samples:
          - {labels: 'ALERTS{alertname="KVClusterDown", alertstate="firing", severity="page", job="kvcluster"}', value: 1}
  - name: KVClusterDown for a second cluster
    interval: 30s
    input_series:
      - {series: 'kvcluster_ready{instance="n1", job="second"}', values: 1x10 stale}
      - {series: 'kvcluster_ready{instance="n1", job="kvcluster"}', values: 1x90}
    promql_expr_test:
      - {expr: 'ALERTS{alertname="KVClusterDown", alertstate="firing"}', eval_time: 6m}
      - expr: 'ALERTS{alertname="KVClusterDown", alertstate="firing"}'
        eval_time: 40m
        exp_samples:
          - {labels: 'ALERTS{alertname="KVClusterDown", alertstate="firing", severity="page", job="second"}', value: 1}
  - name: KVClusterDown without any target
    interval: 30s
    promql_expr_test:
      - expr: 'ALERTS{alertname="KVClusterDown", alertstate="firing"}'
        eval_time: 1m
        exp_samples:
          - {labels: 'ALERTS{alertname="KVClusterDown", alertstate="firing", severity="page", job="kvcluster"}', value: 1}
  - name: KVClusterDown for nodes that have never responded
    interval: 30s
    input_series:
      - {series: 'up{instance="n1", job="kvcluster"}', values: _x11 0x80}
    promql_expr_test:
      - expr: 'ALERTS{alertname="KVClusterDown", alertstate="firing"}'
        eval_time: 7m
        exp_samples:
          - {labels: 'ALERTS{alertname="KVClusterDown", alertstate="firing", severity="page", job="kvcluster"}', value: 1}
  - name: KVClusterNoRouters
    interval: 30s
    input_series:
      - {series: 'kvcluster_proxy_ranks{instance="n1", job="routers"}', values: 8x10 stale}
      - {series: 'kvcluster_proxy_ranks{instance="n2", job="routers"}', values: 8x2 stale}
    promql_expr_test:
      - {expr: 'ALERTS{alertname="KVClusterNoRouters", alertstate="firing"}', eval_time: 6m}
      - expr: 'ALERTS{alertname="KVClusterNoRouters", alertstate="firing"}'
        eval_time: 7m
        exp_samples:
          - {labels: 'ALERTS{alertname="KVClusterNoRouters", alertstate="firing", severity="page", job="routers"}', value: 1}
  - name: KVClusterNoQueryServer
    interval: 30s
    input_series:
      - {series: 'kvcluster_query_servers_missing{instance="n1", job="kvcluster"}', values: 0x10 1x80}
      - {series: 'kvcluster_query_servers_missing{instance="restarted", job="kvcluster"}', values: 0x90}
    promql_expr_test:
      - {expr: 'ALERTS{alertname="KVClusterNoQueryServer", alertstate="firing"}', eval_time: 6m}
      - expr: 'ALERTS{alertname="KVClusterNoQueryServer", alertstate="firing"}'
        eval_time: 7m
        exp_samples:
          - {labels: 'ALERTS{alertname="KVClusterNoQueryServer", alertstate="firing", severity="page", job="kvcluster"}', value: 1}
  - name: KVClusterDeploymentFails
    interval: 30s
    input_series:
      - {series: 'kvcluster_deployment_failing{deployment="shop", instance="n1", job="kvcluster"}', values: 0x10 1x80}
      - {series: 'kvcluster_deployment_failing{deployment="mail", instance="n1", job="kvcluster"}', values: 0x90}
    promql_expr_test:
      - {expr: 'ALERTS{alertname="KVClusterDeploymentFails", alertstate="firing"}', eval_time: 6m}
      - expr: 'ALERTS{alertname="KVClusterDeploymentFails", alertstate="firing"}'
        eval_time: 7m
        exp_samples:
          - {labels: 'ALERTS{alertname="KVClusterDeploymentFails", alertstate="firing", severity="page", job="kvcluster", deployment="shop"}', value: 1}
  - name: KVClusterDynamoUnconfirmed
    interval: 30s
    input_series:
      - {series: 'kvcluster_deployment_unconfirmed{deployment="shop", instance="n1", job="kvcluster"}', values: 0x10 1x80}
      - {series: 'kvcluster_deployment_unconfirmed{deployment="mail", instance="n1", job="kvcluster"}', values: 0x90}
    promql_expr_test:
      - {expr: 'ALERTS{alertname="KVClusterDynamoUnconfirmed", alertstate="firing"}', eval_time: 10m}
      - expr: 'ALERTS{alertname="KVClusterDynamoUnconfirmed", alertstate="firing"}'
        eval_time: 11m
        exp_samples:
          - {labels: 'ALERTS{alertname="KVClusterDynamoUnconfirmed", alertstate="firing", severity="warn", job="kvcluster", deployment="shop"}', value: 1}
  - name: KVClusterDynamoFrontendFails for one of two frontends, and not for bad requests
    interval: 30s
    input_series:
      - {series: 'dynamo_frontend_requests_total{status="success", error_type="", instance="f1", job="frontends"}', values: 0+50x90}
      - {series: 'dynamo_frontend_requests_total{status="error", error_type="internal", instance="f1", job="frontends"}', values: _x11 50+50x80}
      - {series: 'dynamo_frontend_requests_total{status="success", error_type="", instance="f2", job="frontends"}', values: 0+5000x90}
      - {series: 'dynamo_frontend_requests_total{status="error", error_type="validation", instance="f2", job="frontends"}', values: 0+5000x90}
    promql_expr_test:
      - {expr: 'ALERTS{alertname="KVClusterDynamoFrontendFails", alertstate="firing"}', eval_time: 8m}
      - expr: 'ALERTS{alertname="KVClusterDynamoFrontendFails", alertstate="firing"}'
        eval_time: 10m
        exp_samples:
          - {labels: 'ALERTS{alertname="KVClusterDynamoFrontendFails", alertstate="firing", severity="page", job="frontends", instance="f1"}', value: 1}
  - name: KVClusterNoLeader
    interval: 30s
    input_series:
      - {series: 'kvcluster_has_leader{instance="n1", job="kvcluster"}', values: 0x90}
      - {series: 'kvcluster_has_leader{instance="n2", job="kvcluster"}', values: 1x10 0x80}
    promql_expr_test:
      - {expr: 'ALERTS{alertname="KVClusterNoLeader", alertstate="firing"}', eval_time: 6m}
      - expr: 'ALERTS{alertname="KVClusterNoLeader", alertstate="firing"}'
        eval_time: 7m
        exp_samples:
          - {labels: 'ALERTS{alertname="KVClusterNoLeader", alertstate="firing", severity="page", job="kvcluster"}', value: 1}
  - name: KVClusterPartitionsUnowned
    interval: 30s
    input_series:
      - {series: 'kvcluster_partitions{instance="n1", state="unowned", job="kvcluster"}', values: 0x10 3x80}
      - {series: 'kvcluster_partitions{instance="n1", state="unready", job="kvcluster"}', values: 9x90}
      - {series: 'kvcluster_lease_held{instance="n1", job="kvcluster"}', values: 1x90}
      - {series: 'kvcluster_ready{instance="n1", job="kvcluster"}', values: 1x90}
      - {series: 'kvcluster_partitions{instance="starting", state="unowned", job="kvcluster"}', values: 9x90}
      - {series: 'kvcluster_lease_held{instance="starting", job="kvcluster"}', values: 1x90}
      - {series: 'kvcluster_ready{instance="starting", job="kvcluster"}', values: 0x90}
    promql_expr_test:
      - {expr: 'ALERTS{alertname="KVClusterPartitionsUnowned", alertstate="firing"}', eval_time: 5m}
      - expr: 'ALERTS{alertname="KVClusterPartitionsUnowned", alertstate="firing"}'
        eval_time: 5m30s
        exp_samples:
          - {labels: 'ALERTS{alertname="KVClusterPartitionsUnowned", alertstate="firing", severity="page", job="kvcluster"}', value: 1}
  - name: KVClusterEventsLost
    interval: 30s
    input_series:
      - {series: 'kvcluster_ingest_rank_losses_total{instance="n1", job="kvcluster"}', values: 0x10 1x80}
    promql_expr_test:
      - {expr: 'ALERTS{alertname="KVClusterEventsLost", alertstate="firing"}', eval_time: 5m}
      - expr: 'ALERTS{alertname="KVClusterEventsLost", alertstate="firing"}'
        eval_time: 7m
        exp_samples:
          - {labels: 'ALERTS{alertname="KVClusterEventsLost", alertstate="firing", severity="page", job="kvcluster"}', value: 1}
  - name: KVClusterMemoryLimit
    interval: 30s
    input_series:
      - {series: 'kvcluster_ingest_shed_blocks_total{instance="n1", job="kvcluster"}', values: 0x10 1x80}
    promql_expr_test:
      - {expr: 'ALERTS{alertname="KVClusterMemoryLimit", alertstate="firing"}', eval_time: 5m}
      - expr: 'ALERTS{alertname="KVClusterMemoryLimit", alertstate="firing"}'
        eval_time: 7m
        exp_samples:
          - {labels: 'ALERTS{alertname="KVClusterMemoryLimit", alertstate="firing", severity="page", job="kvcluster"}', value: 1}
  - name: KVClusterMostStreamsDown
    interval: 30s
    input_series:
      - {series: 'dynamo_kvindexer_listeners{instance="n1", status="pending", job="kvcluster"}', values: 1x10 7x80}
      - {series: 'dynamo_kvindexer_listeners{instance="n1", status="active", job="kvcluster"}', values: 7x10 1x80}
      - {series: 'kvcluster_answers_total{instance="n1", completeness="complete", job="kvcluster"}', values: 0+100x90}
    promql_expr_test:
      - {expr: 'ALERTS{alertname="KVClusterMostStreamsDown", alertstate="firing"}', eval_time: 15m}
      - expr: 'ALERTS{alertname="KVClusterMostStreamsDown", alertstate="firing"}'
        eval_time: 16m
        exp_samples:
          - {labels: 'ALERTS{alertname="KVClusterMostStreamsDown", alertstate="firing", severity="page", job="kvcluster"}', value: 1}
  - name: KVClusterQueriesFail
    interval: 30s
    input_series:
      - {series: 'dynamo_kvindexer_errors_total{instance="n1", endpoint="/query", status_class="5xx", job="kvcluster"}', values: 0x10 50+50x80}
      - {series: 'dynamo_kvindexer_errors_total{instance="n1", endpoint="/ready", status_class="5xx", job="kvcluster"}', values: 0+100x90}
      - {series: 'dynamo_kvindexer_requests_total{instance="n1", endpoint="/query", job="kvcluster"}', values: 0+100x90}
    promql_expr_test:
      - {expr: 'ALERTS{alertname="KVClusterQueriesFail", alertstate="firing"}', eval_time: 8m}
      - expr: 'ALERTS{alertname="KVClusterQueriesFail", alertstate="firing"}'
        eval_time: 9m
        exp_samples:
          - {labels: 'ALERTS{alertname="KVClusterQueriesFail", alertstate="firing", severity="page", job="kvcluster"}', value: 1}
  - name: KVClusterPartialAnswers
    interval: 30s
    input_series:
      - {series: 'kvcluster_answers_total{instance="n1", completeness="partial", job="kvcluster"}', values: 0x10 50+50x80}
      - {series: 'kvcluster_answers_total{instance="n1", completeness="complete", job="kvcluster"}', values: 0+100x90}
    promql_expr_test:
      - {expr: 'ALERTS{alertname="KVClusterPartialAnswers", alertstate="firing"}', eval_time: 10m}
      - expr: 'ALERTS{alertname="KVClusterPartialAnswers", alertstate="firing"}'
        eval_time: 11m
        exp_samples:
          - {labels: 'ALERTS{alertname="KVClusterPartialAnswers", alertstate="firing", severity="page", job="kvcluster"}', value: 1}
  - name: KVClusterRequestsFail
    interval: 30s
    input_series:
      - {series: 'kvcluster_proxy_responses_total{instance="n1", result="failed", job="routers"}', values: 0+2x10 70+50x80}
      - {series: 'kvcluster_proxy_responses_total{instance="n1", result="ok", job="routers"}', values: 0+100x90}
    promql_expr_test:
      - {expr: 'ALERTS{alertname="KVClusterRequestsFail", alertstate="firing"}', eval_time: 8m}
      - expr: 'ALERTS{alertname="KVClusterRequestsFail", alertstate="firing"}'
        eval_time: 9m
        exp_samples:
          - {labels: 'ALERTS{alertname="KVClusterRequestsFail", alertstate="firing", severity="page", job="routers"}', value: 1}
  - name: KVClusterRoutingWithoutScores
    interval: 30s
    input_series:
      - {series: 'kvcluster_proxy_decisions_total{instance="n1", basis="index_failed", job="routers"}', values: 0+2x10 70+50x80}
      - {series: 'kvcluster_proxy_decisions_total{instance="n1", basis="cache", job="routers"}', values: 0+100x90}
    promql_expr_test:
      - {expr: 'ALERTS{alertname="KVClusterRoutingWithoutScores", alertstate="firing"}', eval_time: 15m}
      - expr: 'ALERTS{alertname="KVClusterRoutingWithoutScores", alertstate="firing"}'
        eval_time: 16m
        exp_samples:
          - {labels: 'ALERTS{alertname="KVClusterRoutingWithoutScores", alertstate="firing", severity="page", job="routers"}', value: 1}
  - name: KVClusterDynamoQueriesFail
    interval: 30s
    input_series:
      - {series: 'kvcluster_dynamo_requests_failed_total{instance="n1", job="routers"}', values: 0x10 50+50x80}
      - {series: 'kvcluster_dynamo_requests_total{instance="n1", job="routers"}', values: 0x90}
    promql_expr_test:
      - {expr: 'ALERTS{alertname="KVClusterDynamoQueriesFail", alertstate="firing"}', eval_time: 8m}
      - expr: 'ALERTS{alertname="KVClusterDynamoQueriesFail", alertstate="firing"}'
        eval_time: 9m
        exp_samples:
          - {labels: 'ALERTS{alertname="KVClusterDynamoQueriesFail", alertstate="firing", severity="page", job="routers"}', value: 1}
  - name: 49 refused requests in 1,000 are less than 5 %
    interval: 30s
    input_series:
      - {series: 'kvcluster_dynamo_requests_failed_total{instance="n1", job="routers"}', values: 0+49x90}
      - {series: 'kvcluster_dynamo_queries_total{instance="n1", job="routers"}', values: 0+951x90}
      - {series: 'kvcluster_dynamo_requests_total{instance="n1", job="routers"}', values: 0+1000x90}
    promql_expr_test:
      - {expr: 'ALERTS{alertname="KVClusterDynamoQueriesFail"}', eval_time: 9m}
  - name: KVClusterDynamoWithoutScores
    interval: 30s
    input_series:
      - {series: 'kvcluster_dynamo_queries_unscored_total{instance="n1", job="routers"}', values: 0x10 50+50x80}
      - {series: 'kvcluster_dynamo_queries_total{instance="n1", job="routers"}', values: 0+100x90}
    promql_expr_test:
      - {expr: 'ALERTS{alertname="KVClusterDynamoWithoutScores", alertstate="firing"}', eval_time: 10m}
      - expr: 'ALERTS{alertname="KVClusterDynamoWithoutScores", alertstate="firing"}'
        eval_time: 11m
        exp_samples:
          - {labels: 'ALERTS{alertname="KVClusterDynamoWithoutScores", alertstate="firing", severity="page", job="routers"}', value: 1}
  - name: no page for a few partial responses
    interval: 30s
    input_series:
      - {series: 'kvcluster_ready{instance="n0", job="kvcluster"}', values: 1x90}
      - {series: 'kvcluster_answers_total{instance="n1", completeness="partial", job="kvcluster"}', values: 0+1x90}
      - {series: 'kvcluster_answers_total{instance="n1", completeness="complete", job="kvcluster"}', values: 0x90}
    promql_expr_test:
      - {expr: 'count_over_time(ALERTS{severity="page", alertstate="firing"}[40m])', eval_time: 40m}
  - name: no page for a small share of partial responses
    interval: 30s
    input_series:
      - {series: 'kvcluster_ready{instance="n0", job="kvcluster"}', values: 1x90}
      - {series: 'kvcluster_answers_total{instance="n1", completeness="partial", job="kvcluster"}', values: 0+4x90}
      - {series: 'kvcluster_answers_total{instance="n1", completeness="complete", job="kvcluster"}', values: 0+100x90}
    promql_expr_test:
      - {expr: 'count_over_time(ALERTS{severity="page", alertstate="firing"}[40m])', eval_time: 40m}
  - name: no page for a failover
    interval: 30s
    input_series:
      - {series: 'kvcluster_ready{instance="n0", job="kvcluster"}', values: 1x90}
      - {series: 'kvcluster_answers_total{instance="n1", completeness="partial", job="kvcluster"}', values: 0x10 500 1000x80}
      - {series: 'kvcluster_answers_total{instance="n1", completeness="complete", job="kvcluster"}', values: 0+100x90}
      - {series: 'kvcluster_has_leader{instance="n1", job="kvcluster"}', values: 1x10 0 1x80}
      - {series: 'up{instance="n2", job="kvcluster"}', values: 1x10 0x80}
    promql_expr_test:
      - {expr: 'count_over_time(ALERTS{severity="page", alertstate="firing"}[40m])', eval_time: 40m}
  - name: no page for one isolated node
    interval: 30s
    input_series:
      - {series: 'kvcluster_ready{instance="n0", job="kvcluster"}', values: 1x90}
      - {series: 'kvcluster_partitions{instance="n1", state="unowned", job="kvcluster"}', values: 85x90}
      - {series: 'kvcluster_lease_held{instance="n1", job="kvcluster"}', values: 0x90}
      - {series: 'kvcluster_ready{instance="n1", job="kvcluster"}', values: 0x90}
      - {series: 'kvcluster_has_leader{instance="n1", job="kvcluster"}', values: 0x90}
      - {series: 'kvcluster_has_leader{instance="n0", job="kvcluster"}', values: 1x90}
    promql_expr_test:
      - {expr: 'count_over_time(ALERTS{severity="page", alertstate="firing"}[40m])', eval_time: 40m}
  - name: no page for a stopped fleet
    interval: 30s
    input_series:
      - {series: 'kvcluster_ready{instance="n0", job="kvcluster"}', values: 1x90}
      - {series: 'dynamo_kvindexer_listeners{instance="n1", status="pending", job="kvcluster"}', values: 8x90}
      - {series: 'kvcluster_answers_total{instance="n1", completeness="complete", job="kvcluster"}', values: 9x90}
    promql_expr_test:
      - {expr: 'count_over_time(ALERTS{severity="page", alertstate="firing"}[40m])', eval_time: 40m}
  - name: KVClusterNodeDown
    interval: 30s
    input_series:
      - {series: 'up{instance="n1", job="kvcluster"}', values: 1x10 0x80}
    promql_expr_test:
      - {expr: &KVClusterNodeDown 'ALERTS{alertname="KVClusterNodeDown", alertstate="firing"}', eval_time: 5m}
      - expr: *KVClusterNodeDown
        eval_time: 8m
        exp_samples:
          - {labels: 'ALERTS{alertname="KVClusterNodeDown", alertstate="firing", severity="warn", instance="n1", job="kvcluster"}', value: 1}
  - name: KVClusterMembersDead
    interval: 30s
    input_series:
      - {series: 'kvcluster_members{instance="n1", job="kvcluster", state="not_alive"}', values: 0x10 1x80}
      - {series: 'kvcluster_lease_held{instance="n1", job="kvcluster"}', values: 1x90}
      - {series: 'kvcluster_members{instance="isolated", job="kvcluster", state="not_alive"}', values: 3x90}
      - {series: 'kvcluster_lease_held{instance="isolated", job="kvcluster"}', values: 0x90}
    promql_expr_test:
      - {expr: &KVClusterMembersDead 'ALERTS{alertname="KVClusterMembersDead", alertstate="firing"}', eval_time: 10m}
      - expr: *KVClusterMembersDead
        eval_time: 11m
        exp_samples:
          - {labels: 'ALERTS{alertname="KVClusterMembersDead", alertstate="firing", severity="warn", job="kvcluster"}', value: 1}
  - name: KVClusterNotReady
    interval: 30s
    input_series:
      - {series: 'kvcluster_ready{instance="n1", job="kvcluster"}', values: 1x10 0x80}
      - {series: 'kvcluster_ready{instance="n2", job="kvcluster"}', values: 1x10 0x80}
      - {series: 'kvcluster_quarantined{instance="n2", job="kvcluster"}', values: 0x10 1x80}
    promql_expr_test:
      - {expr: &KVClusterNotReady 'ALERTS{alertname="KVClusterNotReady", alertstate="firing"}', eval_time: 7m}
      - expr: *KVClusterNotReady
        eval_time: 9m
        exp_samples:
          - {labels: 'ALERTS{alertname="KVClusterNotReady", alertstate="firing", severity="warn", instance="n1", job="kvcluster"}', value: 1}
  - name: KVClusterZoneCritical
    interval: 30s
    input_series:
      - {series: 'kvcluster_zone_critical{instance="n1", job="kvcluster", failure_zone="a"}', values: 0x10 1x80}
      - {series: 'kvcluster_zone_critical{instance="n1", job="kvcluster", failure_zone="b"}', values: 0x90}
    promql_expr_test:
      - {expr: &KVClusterZoneCritical 'ALERTS{alertname="KVClusterZoneCritical", alertstate="firing"}', eval_time: 15m}
      - expr: *KVClusterZoneCritical
        eval_time: 17m
        exp_samples:
          - {labels: 'ALERTS{alertname="KVClusterZoneCritical", alertstate="firing", severity="warn", failure_zone="a", job="kvcluster"}', value: 1}
  - name: KVClusterMachineCritical
    interval: 30s
    input_series:
      - {series: 'kvcluster_critical_machines{instance="n1", job="kvcluster"}', values: 0x10 1x80}
    promql_expr_test:
      - {expr: &KVClusterMachineCritical 'ALERTS{alertname="KVClusterMachineCritical", alertstate="firing"}', eval_time: 15m}
      - expr: *KVClusterMachineCritical
        eval_time: 17m
        exp_samples:
          - {labels: 'ALERTS{alertname="KVClusterMachineCritical", alertstate="firing", severity="warn", job="kvcluster"}', value: 1}
  - name: KVClusterNoSpareRoom
    interval: 30s
    input_series:
      - {series: 'kvcluster_memory_shortfall_bytes{instance="n1", job="kvcluster"}', values: 0x10 1x80}
    promql_expr_test:
      - {expr: &KVClusterNoSpareRoom 'ALERTS{alertname="KVClusterNoSpareRoom", alertstate="firing"}', eval_time: 15m}
      - expr: *KVClusterNoSpareRoom
        eval_time: 17m
        exp_samples:
          - {labels: 'ALERTS{alertname="KVClusterNoSpareRoom", alertstate="firing", severity="warn", job="kvcluster"}', value: 1}
  - name: KVClusterLinkCut
    interval: 30s
    input_series:
      - {series: 'kvcluster_link_relayed_peers{instance="n1", job="kvcluster"}', values: 0x10 1x80}
    promql_expr_test:
      - {expr: &KVClusterLinkCut 'ALERTS{alertname="KVClusterLinkCut", alertstate="firing"}', eval_time: 6m}
      - expr: *KVClusterLinkCut
        eval_time: 8m
        exp_samples:
          - {labels: 'ALERTS{alertname="KVClusterLinkCut", alertstate="firing", severity="warn", instance="n1", job="kvcluster"}', value: 1}
  - name: KVClusterCannotProveItsMap
    interval: 30s
    input_series:
      - {series: 'kvcluster_lease_held{instance="n1", job="kvcluster"}', values: 1x10 0x80}
    promql_expr_test:
      - {expr: &KVClusterCannotProveItsMap 'ALERTS{alertname="KVClusterCannotProveItsMap", alertstate="firing"}', eval_time: 5m}
      - expr: *KVClusterCannotProveItsMap
        eval_time: 8m
        exp_samples:
          - {labels: 'ALERTS{alertname="KVClusterCannotProveItsMap", alertstate="firing", severity="warn", instance="n1", job="kvcluster"}', value: 1}
  - name: KVClusterCopiesMissing
    interval: 30s
    input_series:
      - {series: 'kvcluster_partitions{instance="n1", job="kvcluster", state="unready"}', values: 0x10 1x80}
    promql_expr_test:
      - {expr: &KVClusterCopiesMissing 'ALERTS{alertname="KVClusterCopiesMissing", alertstate="firing"}', eval_time: 15m}
      - expr: *KVClusterCopiesMissing
        eval_time: 17m
        exp_samples:
          - {labels: 'ALERTS{alertname="KVClusterCopiesMissing", alertstate="firing", severity="warn", job="kvcluster"}', value: 1}
  - name: KVClusterOutOfBalance
    interval: 30s
    input_series:
      - {series: 'kvcluster_balance_ratio{instance="n1", job="kvcluster"}', values: 1.2x10 1.4x80}
      - {series: 'kvcluster_index_held_blocks{instance="n1", job="kvcluster"}', values: 2000000x90}
      - {series: 'kvcluster_balance_ratio{instance="s1", job="small"}', values: 1.5x90}
      - {series: 'kvcluster_index_held_blocks{instance="s1", job="small"}', values: 45000x90}
    promql_expr_test:
      - {expr: &KVClusterOutOfBalance 'ALERTS{alertname="KVClusterOutOfBalance", alertstate="firing"}', eval_time: 35m}
      - expr: *KVClusterOutOfBalance
        eval_time: 37m
        exp_samples:
          - {labels: 'ALERTS{alertname="KVClusterOutOfBalance", alertstate="firing", severity="warn", job="kvcluster"}', value: 1}
  - name: KVClusterNearlyFull
    interval: 30s
    input_series:
      - {series: 'kvcluster_utilization_ratio{instance="n1", job="kvcluster", resource="card"}', values: 0.7x10 0.9x20}
    promql_expr_test:
      - {expr: &KVClusterNearlyFull 'ALERTS{alertname="KVClusterNearlyFull", alertstate="firing"}', eval_time: 10m}
      - expr: *KVClusterNearlyFull
        eval_time: 12m
        exp_samples:
          - {labels: 'ALERTS{alertname="KVClusterNearlyFull", alertstate="firing", severity="warn", instance="n1", job="kvcluster", resource="card"}', value: 1}
  - name: KVClusterEventsOutOfBalance
    interval: 30s
    input_series:
      - {series: 'kvcluster_event_balance_ratio{instance="n1", job="kvcluster"}', values: 2x90}
      - {series: 'kvcluster_utilization_ratio{instance="n1", job="kvcluster", resource="loop"}', values: 0.1x10 0.5x80}
    promql_expr_test:
      - {expr: &KVClusterEventsOutOfBalance 'ALERTS{alertname="KVClusterEventsOutOfBalance", alertstate="firing"}', eval_time: 35m}
      - expr: *KVClusterEventsOutOfBalance
        eval_time: 37m
        exp_samples:
          - {labels: 'ALERTS{alertname="KVClusterEventsOutOfBalance", alertstate="firing", severity="warn", job="kvcluster"}', value: 1}
  - name: KVClusterTwoClusters
    interval: 30s
    input_series:
      - {series: 'kvcluster_strangers{instance="n1", job="kvcluster"}', values: 0x10 1x80}
    promql_expr_test:
      - {expr: &KVClusterTwoClusters 'ALERTS{alertname="KVClusterTwoClusters", alertstate="firing"}', eval_time: 5m}
      - expr: *KVClusterTwoClusters
        eval_time: 8m
        exp_samples:
          - {labels: 'ALERTS{alertname="KVClusterTwoClusters", alertstate="firing", severity="warn", instance="n1", job="kvcluster"}', value: 1}
  - name: KVClusterLogLags
    interval: 30s
    input_series:
      - {series: 'kvcluster_raft_commit_index{instance="n2", job="kvcluster"}', values: 0+500x90}
      - {series: 'kvcluster_raft_applied_index{instance="n2", job="kvcluster"}', values: 0+500x90}
      - {series: 'kvcluster_raft_applied_index{instance="n1", job="kvcluster"}', values: 0+500x10 5000x80}
    promql_expr_test:
      - {expr: &KVClusterLogLags 'ALERTS{alertname="KVClusterLogLags", alertstate="firing"}', eval_time: 6m}
      - expr: *KVClusterLogLags
        eval_time: 9m
        exp_samples:
          - {labels: 'ALERTS{alertname="KVClusterLogLags", alertstate="firing", severity="warn", instance="n1", job="kvcluster"}', value: 1}
  - name: KVClusterDiskNearlyFull
    interval: 30s
    input_series:
      - {series: 'kvcluster_disk_low{instance="n1", job="kvcluster"}', values: 0x10 1x80}
    promql_expr_test:
      - {expr: &KVClusterDiskNearlyFull 'ALERTS{alertname="KVClusterDiskNearlyFull", alertstate="firing"}', eval_time: 6m}
      - expr: *KVClusterDiskNearlyFull
        eval_time: 8m
        exp_samples:
          - {labels: 'ALERTS{alertname="KVClusterDiskNearlyFull", alertstate="firing", severity="warn", instance="n1", job="kvcluster"}', value: 1}
  - name: KVClusterDiskFull
    interval: 30s
    input_series:
      - {series: 'kvcluster_disk_full{instance="n1", job="kvcluster"}', values: 0x10 1x80}
    promql_expr_test:
      - {expr: &KVClusterDiskFull 'ALERTS{alertname="KVClusterDiskFull", alertstate="firing"}', eval_time: 6m}
      - expr: *KVClusterDiskFull
        eval_time: 8m
        exp_samples:
          - {labels: 'ALERTS{alertname="KVClusterDiskFull", alertstate="firing", severity="warn", instance="n1", job="kvcluster"}', value: 1}
  - name: KVClusterBehind
    interval: 30s
    input_series:
      - {series: 'kvcluster_behind_seconds{instance="n1", job="kvcluster"}', values: 0x5 0.4 0x4 2x80}
    promql_expr_test:
      - {expr: &KVClusterBehind 'ALERTS{alertname="KVClusterBehind", alertstate="firing"}', eval_time: 6m}
      - expr: *KVClusterBehind
        eval_time: 8m
        exp_samples:
          - {labels: 'ALERTS{alertname="KVClusterBehind", alertstate="firing", severity="warn", instance="n1", job="kvcluster"}', value: 1}
  - name: KVClusterNodeQuarantined
    interval: 30s
    input_series:
      - {series: 'kvcluster_member_quarantined{instance="n1", job="kvcluster", member="n2", cause="network"}', values: _x11 1x80}
    promql_expr_test:
      - {expr: &KVClusterNodeQuarantined 'ALERTS{alertname="KVClusterNodeQuarantined", alertstate="firing"}', eval_time: 5m}
      - expr: *KVClusterNodeQuarantined
        eval_time: 8m
        exp_samples:
          - {labels: 'ALERTS{alertname="KVClusterNodeQuarantined", alertstate="firing", severity="warn", job="kvcluster", member="n2", cause="network"}', value: 1}
  - name: KVClusterIndexStalled
    interval: 30s
    input_series:
      - {series: 'kvcluster_index_stalled{instance="n1", job="kvcluster"}', values: 0x10 1x80}
    promql_expr_test:
      - {expr: &KVClusterIndexStalled 'ALERTS{alertname="KVClusterIndexStalled", alertstate="firing"}', eval_time: 6m}
      - expr: *KVClusterIndexStalled
        eval_time: 8m
        exp_samples:
          - {labels: 'ALERTS{alertname="KVClusterIndexStalled", alertstate="firing", severity="warn", instance="n1", job="kvcluster"}', value: 1}
  - name: KVClusterStreamDegraded
    interval: 30s
    input_series:
      - {series: 'kvcluster_degraded_streams{instance="n1", job="kvcluster"}', values: 0x10 1x80}
    promql_expr_test:
      - {expr: &KVClusterStreamDegraded 'ALERTS{alertname="KVClusterStreamDegraded", alertstate="firing"}', eval_time: 6m}
      - expr: *KVClusterStreamDegraded
        eval_time: 8m
        exp_samples:
          - {labels: 'ALERTS{alertname="KVClusterStreamDegraded", alertstate="firing", severity="warn", instance="n1", job="kvcluster"}', value: 1}
  - name: KVClusterStreamFailed
    interval: 30s
    input_series:
      - {series: 'dynamo_kvindexer_listeners{instance="n1", job="kvcluster", status="failed"}', values: 0x10 1x80}
      - {series: 'dynamo_kvindexer_listeners{instance="n1", job="kvcluster", status="active"}', values: 8x90}
    promql_expr_test:
      - {expr: &KVClusterStreamFailed 'ALERTS{alertname="KVClusterStreamFailed", alertstate="firing"}', eval_time: 6m}
      - expr: *KVClusterStreamFailed
        eval_time: 8m
        exp_samples:
          - {labels: 'ALERTS{alertname="KVClusterStreamFailed", alertstate="firing", severity="warn", instance="n1", job="kvcluster"}', value: 1}
  - name: KVClusterStreamWarning
    interval: 30s
    input_series:
      - {series: 'kvcluster_stream_warnings{instance="n1", job="kvcluster", kind="silent"}', values: 0x10 1x80}
    promql_expr_test:
      - {expr: &KVClusterStreamWarning 'ALERTS{alertname="KVClusterStreamWarning", alertstate="firing"}', eval_time: 20m}
      - expr: *KVClusterStreamWarning
        eval_time: 22m
        exp_samples:
          - {labels: 'ALERTS{alertname="KVClusterStreamWarning", alertstate="firing", severity="warn", instance="n1", job="kvcluster", kind="silent"}', value: 1}
  - name: KVClusterSequenceGaps
    interval: 30s
    input_series:
      - {series: 'kvcluster_stream_sequence_gaps_total{instance="n1", job="kvcluster", instance_id="7", dp_rank="0"}', values: 0x10 1+1x80}
    promql_expr_test:
      - {expr: &KVClusterSequenceGaps 'ALERTS{alertname="KVClusterSequenceGaps", alertstate="firing"}', eval_time: 20m}
      - expr: *KVClusterSequenceGaps
        eval_time: 22m
        exp_samples:
          - {labels: 'ALERTS{alertname="KVClusterSequenceGaps", alertstate="firing", severity="warn", instance="n1", job="kvcluster", instance_id="7", dp_rank="0"}', value: 1}
  - name: KVClusterLag
    interval: 30s
    input_series:
      - {series: 'kvcluster_lag_seconds_bucket{instance="n1", job="kvcluster", le="1"}', values: 0+10x10 100x80}
      - {series: 'kvcluster_lag_seconds_bucket{instance="n1", job="kvcluster", le="5"}', values: 0+10x90}
      - {series: 'kvcluster_lag_seconds_bucket{instance="n1", job="kvcluster", le="+Inf"}', values: 0+10x90}
    promql_expr_test:
      - {expr: &KVClusterLag 'ALERTS{alertname="KVClusterLag", alertstate="firing"}', eval_time: 10m}
      - expr: *KVClusterLag
        eval_time: 12m
        exp_samples:
          - {labels: 'ALERTS{alertname="KVClusterLag", alertstate="firing", severity="warn", instance="n1", job="kvcluster"}', value: 1}
  - name: KVClusterIndexFaults
    interval: 30s
    input_series:
      - {series: 'kvcluster_index_faults_total{instance="n1", job="kvcluster"}', values: 0x10 1x80}
    promql_expr_test:
      - {expr: &KVClusterIndexFaults 'ALERTS{alertname="KVClusterIndexFaults", alertstate="firing"}', eval_time: 5m}
      - expr: *KVClusterIndexFaults
        eval_time: 7m
        exp_samples:
          - {labels: 'ALERTS{alertname="KVClusterIndexFaults", alertstate="firing", severity="warn", instance="n1", job="kvcluster"}', value: 1}
  - name: KVClusterMemoryLow
    interval: 30s
    input_series:
      - {series: 'kvcluster_memory_fill_ratio{instance="n1", job="kvcluster"}', values: 0.8x10 0.9x80}
    promql_expr_test:
      - {expr: &KVClusterMemoryLow 'ALERTS{alertname="KVClusterMemoryLow", alertstate="firing"}', eval_time: 5m}
      - expr: *KVClusterMemoryLow
        eval_time: 8m
        exp_samples:
          - {labels: 'ALERTS{alertname="KVClusterMemoryLow", alertstate="firing", severity="warn", instance="n1", job="kvcluster"}', value: 1}
  - name: KVClusterReaderStalls
    interval: 30s
    input_series:
      - {series: 'kvcluster_index_oldest_pin_seconds{instance="n1", job="kvcluster"}', values: 0x10 60+60x80}
    promql_expr_test:
      - {expr: &KVClusterReaderStalls 'ALERTS{alertname="KVClusterReaderStalls", alertstate="firing"}', eval_time: 6m}
      - expr: *KVClusterReaderStalls
        eval_time: 8m
        exp_samples:
          - {labels: 'ALERTS{alertname="KVClusterReaderStalls", alertstate="firing", severity="warn", instance="n1", job="kvcluster"}', value: 1}
  - name: KVClusterServerErrors
    interval: 30s
    input_series:
      - {series: 'dynamo_kvindexer_errors_total{instance="n1", job="kvcluster", endpoint="/query", status_class="5xx"}', values: 0x10 1+1x80}
      - {series: 'dynamo_kvindexer_errors_total{instance="n1", job="kvcluster", endpoint="/query", status_class="4xx"}', values: 0+9x90}
      - {series: 'dynamo_kvindexer_errors_total{instance="n1", job="kvcluster", endpoint="/ready", status_class="5xx"}', values: 0+9x90}
    promql_expr_test:
      - {expr: &KVClusterServerErrors 'ALERTS{alertname="KVClusterServerErrors", alertstate="firing"}', eval_time: 7m}
      - expr: *KVClusterServerErrors
        eval_time: 9m
        exp_samples:
          - {labels: 'ALERTS{alertname="KVClusterServerErrors", alertstate="firing", severity="warn", instance="n1", job="kvcluster", endpoint="/query"}', value: 1}
  - name: KVClusterRouterVanished
    interval: 30s
    input_series:
      - {series: 'kvcluster_routers{instance="n1", job="kvcluster", state="vanished"}', values: 0x10 1x80}
      - {series: 'kvcluster_routers{instance="n2", job="kvcluster", state="vanished"}', values: 0x10 1x80}
      - {series: 'kvcluster_routers{instance="n1", job="kvcluster", state="reporting"}', values: 2x90}
    promql_expr_test:
      - {expr: &KVClusterRouterVanished 'ALERTS{alertname="KVClusterRouterVanished", alertstate="firing"}', eval_time: 5m}
      - expr: *KVClusterRouterVanished
        eval_time: 7m
        exp_samples:
          - {labels: 'ALERTS{alertname="KVClusterRouterVanished", alertstate="firing", severity="warn", job="kvcluster"}', value: 1}
  - name: KVClusterEnginesOut
    interval: 30s
    input_series:
      - {series: 'kvcluster_routed_ranks_out{instance="n1", job="kvcluster"}', values: 0x10 3x80}
      - {series: 'kvcluster_routed_ranks_out{instance="n2", job="kvcluster"}', values: 0x10 3x80}
    promql_expr_test:
      - {expr: &KVClusterEnginesOut 'ALERTS{alertname="KVClusterEnginesOut", alertstate="firing"}', eval_time: 10m}
      - expr: *KVClusterEnginesOut
        eval_time: 11m
        exp_samples:
          - {labels: 'ALERTS{alertname="KVClusterEnginesOut", alertstate="firing", severity="warn", job="kvcluster"}', value: 1}
  - name: KVClusterManyEnginesOut
    interval: 30s
    input_series:
      - {series: 'kvcluster_proxy_ranks{instance="r1", job="routers"}', values: 4x90}
      - {series: 'kvcluster_proxy_ranks{instance="r2", job="routers"}', values: 4x90}
      - {series: 'kvcluster_proxy_rank_out{instance="r1", job="routers", worker="1", reason="draining"}', values: 1x90}
      - {series: 'kvcluster_proxy_rank_out{instance="r1", job="routers", worker="2", reason="probe"}', values: 1x90}
      - {series: 'kvcluster_proxy_rank_out{instance="r2", job="routers", worker="2", reason="probe"}', values: 1x90}
      - {series: 'kvcluster_proxy_rank_out{instance="r1", job="routers", worker="3", reason="unreachable"}', values: _x11 1x80}
    promql_expr_test:
      - {expr: &KVClusterManyEnginesOut 'ALERTS{alertname="KVClusterManyEnginesOut", alertstate="firing"}', eval_time: 6m}
      - expr: *KVClusterManyEnginesOut
        eval_time: 7m
        exp_samples:
          - {labels: 'ALERTS{alertname="KVClusterManyEnginesOut", alertstate="firing", severity="warn", job="routers"}', value: 1}
  - name: KVClusterEngineErrors
    interval: 30s
    input_series:
      - {series: 'kvcluster_proxy_requests_total{instance="r1", job="routers", worker="1", status="200"}', values: 0+100x90}
      - {series: 'kvcluster_proxy_requests_total{instance="r1", job="routers", worker="1", status="400"}', values: 0+50x90}
      - {series: 'kvcluster_proxy_requests_total{instance="r1", job="routers", worker="1", status="error"}', values: 0+1x90}
      - {series: 'kvcluster_proxy_requests_total{instance="r2", job="routers", worker="2", status="500"}', values: 0x10 100+100x80}
    promql_expr_test:
      - {expr: &KVClusterEngineErrors 'ALERTS{alertname="KVClusterEngineErrors", alertstate="firing"}', eval_time: 10m}
      - expr: *KVClusterEngineErrors
        eval_time: 12m
        exp_samples:
          - {labels: 'ALERTS{alertname="KVClusterEngineErrors", alertstate="firing", severity="warn", job="routers"}', value: 1}
  - name: KVClusterRouterRefuses
    interval: 30s
    input_series:
      - {series: 'kvcluster_proxy_refusals_total{instance="r1", job="routers", reason="model_not_found"}', values: 0+9x90}
      - {series: 'kvcluster_proxy_refusals_total{instance="r1", job="routers", reason="no_workers"}', values: 0x10 1+1x80}
      - {series: 'kvcluster_proxy_refusals_total{instance="r2", job="routers", reason="no_workers"}', values: 0x10 1+1x80}
    promql_expr_test:
      - {expr: &KVClusterRouterRefuses 'ALERTS{alertname="KVClusterRouterRefuses", alertstate="firing"}', eval_time: 7m}
      - expr: *KVClusterRouterRefuses
        eval_time: 9m
        exp_samples:
          - {labels: 'ALERTS{alertname="KVClusterRouterRefuses", alertstate="firing", severity="warn", job="routers", reason="no_workers"}', value: 1}
  - name: KVClusterRequestsRejected
    interval: 30s
    input_series:
      - {series: 'kvcluster_proxy_responses_total{instance="r1", job="routers", result="ok"}', values: 0+100x20 2000x70}
      - {series: 'kvcluster_proxy_responses_total{instance="r1", job="routers", result="rejected"}', values: 0+100x90}
    promql_expr_test:
      - {expr: &KVClusterRequestsRejected 'ALERTS{alertname="KVClusterRequestsRejected", alertstate="firing"}', eval_time: 11m}
      - expr: *KVClusterRequestsRejected
        eval_time: 22m
        exp_samples:
          - {labels: 'ALERTS{alertname="KVClusterRequestsRejected", alertstate="firing", severity="warn", job="routers"}', value: 1}
  - name: KVClusterModelSaturated, once for all nodes, and not for a burst
    interval: 30s
    input_series:
      - {series: 'kvcluster_model_saturated{model="m", routing_group="default", instance="n1", job="kvcluster"}', values: 0x20 1x70}
      - {series: 'kvcluster_model_saturated{model="m", routing_group="default", instance="n2", job="kvcluster"}', values: 0x20 1x70}
      - {series: 'kvcluster_model_saturated{model="burst", routing_group="default", instance="n1", job="kvcluster"}', values: 0x26 1x8 0x56}
    promql_expr_test:
      - {expr: &KVClusterModelSaturated 'ALERTS{alertname="KVClusterModelSaturated", alertstate="firing"}', eval_time: 15m}
      - expr: *KVClusterModelSaturated
        eval_time: 16m
        exp_samples:
          - {labels: 'ALERTS{alertname="KVClusterModelSaturated", alertstate="firing", severity="warn", job="kvcluster", model="m", routing_group="default"}', value: 1}
  - name: KVClusterModelWithoutWorkers
    interval: 30s
    input_series:
      - {series: 'kvcluster_proxy_models_without_workers{instance="r1", job="routers"}', values: 0x20 1x70}
    promql_expr_test:
      - {expr: &KVClusterModelWithoutWorkers 'ALERTS{alertname="KVClusterModelWithoutWorkers", alertstate="firing"}', eval_time: 11m}
      - expr: *KVClusterModelWithoutWorkers
        eval_time: 22m
        exp_samples:
          - {labels: 'ALERTS{alertname="KVClusterModelWithoutWorkers", alertstate="firing", severity="warn", job="routers"}', value: 1}
  - name: KVClusterPredictedHitsMissing
    interval: 30s
    input_series:
      - {series: 'kvcluster_proxy_predicted_cached_tokens_total{instance="r1", job="routers", reported="true"}', values: 0+10000x90}
      - {series: 'kvcluster_proxy_predicted_cached_tokens_total{instance="r1", job="routers", reported="false"}', values: 0+90000x90}
      - {series: 'kvcluster_proxy_actual_cached_tokens_total{instance="r1", job="routers"}', values: 0+16000x10 166000+6000x80}
      - {series: 'kvcluster_proxy_unpredicted_cached_tokens_total{instance="r1", job="routers"}', values: 0+6000x90}
      - {series: 'kvcluster_proxy_predicted_cached_tokens_total{instance="r2", job="idle", reported="true"}', values: 0+16x90}
      - {series: 'kvcluster_proxy_actual_cached_tokens_total{instance="r2", job="idle"}', values: 0x90}
      - {series: 'kvcluster_proxy_unpredicted_cached_tokens_total{instance="r2", job="idle"}', values: 0x90}
    promql_expr_test:
      - {expr: &KVClusterPredictedHitsMissing 'ALERTS{alertname="KVClusterPredictedHitsMissing", alertstate="firing"}', eval_time: 20m}
      - expr: *KVClusterPredictedHitsMissing
        eval_time: 27m
        exp_samples:
          - {labels: 'ALERTS{alertname="KVClusterPredictedHitsMissing", alertstate="firing", severity="warn", job="routers"}', value: 1}
  - name: KVClusterHitRateFell beside a healthy model, and through a failover
    # This fault begins at 20m, because the rule needs a usual rate.
    interval: 30s
    input_series:
      - {series: 'kvcluster_hit_rate{instance="n1", job="kvcluster", model="chat", routing_group="default"}', values: 0.8x39 0.1x20 stale}
      - {series: 'kvcluster_prompt_tokens_total{instance="n1", job="kvcluster", model="chat", routing_group="default", outcome="new"}', values: 0+30000x60 stale}
      - {series: 'kvcluster_hit_rate{instance="n2", job="kvcluster", model="chat", routing_group="default"}', values: _x62 0.1x28}
      - {series: 'kvcluster_prompt_tokens_total{instance="n2", job="kvcluster", model="chat", routing_group="default", outcome="new"}', values: _x62 0+30000x28}
      - {series: 'kvcluster_hit_rate{instance="n1", job="kvcluster", model="code", routing_group="default"}', values: 0.85x90}
      - {series: 'kvcluster_prompt_tokens_total{instance="n1", job="kvcluster", model="code", routing_group="default", outcome="new"}', values: 0+900000x90}
    promql_expr_test:
      - {expr: &KVClusterHitRateFell 'ALERTS{alertname="KVClusterHitRateFell", alertstate="firing"}', eval_time: 35m}
      - expr: *KVClusterHitRateFell
        eval_time: 40m
        exp_samples:
          - {labels: 'ALERTS{alertname="KVClusterHitRateFell", alertstate="firing", severity="warn", job="kvcluster", model="chat", routing_group="default"}', value: 1}
  - name: KVClusterHitRateFell for a fivefold prefill at half the hits
    interval: 1m
    input_series:
      - {series: 'kvcluster_hit_rate{instance="n1", job="kvcluster", model="chat", routing_group="default"}', values: 0.89x59 0.46x60}
      - {series: 'kvcluster_prompt_tokens_total{instance="n1", job="kvcluster", model="chat", routing_group="default", outcome="new"}', values: 0+30000x120}
    promql_expr_test:
      - expr: *KVClusterHitRateFell
        eval_time: 85m
        exp_samples:
          - {labels: 'ALERTS{alertname="KVClusterHitRateFell", alertstate="firing", severity="warn", job="kvcluster", model="chat", routing_group="default"}', value: 1}
  - name: KVClusterHitRateFell at once, with the cause that a node has found
    interval: 30s
    input_series:
      - {series: 'kvcluster_miss_rise{instance="n1", job="kvcluster", model="chat", routing_group="default", cause="capacity"}', values: 0x10 1.7x10}
      - {series: 'kvcluster_miss_rise{instance="n1", job="kvcluster", model="code", routing_group="default", cause="none"}', values: 0x21}
    promql_expr_test:
      - {expr: *KVClusterHitRateFell, eval_time: 5m}
      - expr: *KVClusterHitRateFell
        eval_time: 6m
        exp_samples:
          - {labels: 'ALERTS{alertname="KVClusterHitRateFell", alertstate="firing", severity="warn", job="kvcluster", model="chat", routing_group="default", cause="capacity"}', value: 1}
  - name: KVClusterHitRateFell not for an idle model, one that never had hits, or a failover
    interval: 30s
    input_series:
      - {series: 'kvcluster_hit_rate{instance="n1", job="kvcluster", model="idle", routing_group="default"}', values: 0.8x39 0x50}
      - {series: 'kvcluster_prompt_tokens_total{instance="n1", job="kvcluster", model="idle", routing_group="default", outcome="new"}', values: 0+30000x39 1170000x50}
      - {series: 'kvcluster_hit_rate{instance="n1", job="kvcluster", model="unique", routing_group="default"}', values: 0.04x39 0x50}
      - {series: 'kvcluster_prompt_tokens_total{instance="n1", job="kvcluster", model="unique", routing_group="default", outcome="new"}', values: 0+30000x90}
      - {series: 'kvcluster_hit_rate{instance="n1", job="kvcluster", model="moved", routing_group="default"}', values: 0.8x39 stale}
      - {series: 'kvcluster_prompt_tokens_total{instance="n1", job="kvcluster", model="moved", routing_group="default", outcome="new"}', values: 0+30000x39 stale}
      - {series: 'kvcluster_hit_rate{instance="n2", job="kvcluster", model="moved", routing_group="default"}', values: _x42 0 0.8x47}
      - {series: 'kvcluster_prompt_tokens_total{instance="n2", job="kvcluster", model="moved", routing_group="default", outcome="new"}', values: _x42 0+30000x48}
    promql_expr_test:
      - {expr: *KVClusterHitRateFell, eval_time: 40m}
      - {expr: *KVClusterHitRateFell, eval_time: 45m}
  - name: KVClusterDynamoUnserved
    interval: 30s
    input_series:
      - {series: 'kvcluster_dynamo_components_unserved{instance="q1", job="routers"}', values: 0x10 1x80}
    promql_expr_test:
      - {expr: &KVClusterDynamoUnserved 'ALERTS{alertname="KVClusterDynamoUnserved", alertstate="firing"}', eval_time: 6m}
      - expr: *KVClusterDynamoUnserved
        eval_time: 8m
        exp_samples:
          - {labels: 'ALERTS{alertname="KVClusterDynamoUnserved", alertstate="firing", severity="page", job="routers"}', value: 1}
  - name: KVClusterSnapshotsFail
    interval: 30s
    input_series:
      - {series: 'kvcluster_snapshot_failing{instance="n1", job="kvcluster"}', values: 0x10 1x80}
    promql_expr_test:
      - {expr: &KVClusterSnapshotsFail 'ALERTS{alertname="KVClusterSnapshotsFail", alertstate="firing"}', eval_time: 15m}
      - expr: *KVClusterSnapshotsFail
        eval_time: 17m
        exp_samples:
          - {labels: 'ALERTS{alertname="KVClusterSnapshotsFail", alertstate="firing", severity="warn", instance="n1", job="kvcluster"}', value: 1}
  - name: KVClusterSecretInvalid
    interval: 30s
    input_series:
      - {series: 'kvcluster_secret_invalid{instance="n1", job="kvcluster", flag="--key-file"}', values: 0x10 1x80}
    promql_expr_test:
      - {expr: &KVClusterSecretInvalid 'ALERTS{alertname="KVClusterSecretInvalid", alertstate="firing"}', eval_time: 10m}
      - expr: *KVClusterSecretInvalid
        eval_time: 12m
        exp_samples:
          - {labels: 'ALERTS{alertname="KVClusterSecretInvalid", alertstate="firing", severity="warn", instance="n1", job="kvcluster", flag="--key-file"}', value: 1}
  - name: KVClusterCertificateExpiring
    interval: 30s
    input_series:
      - {series: 'kvcluster_certificate_expiring{instance="n1", job="kvcluster", flag="--tls-cert-file"}', values: 0x10 1x80}
    promql_expr_test:
      - {expr: &KVClusterCertificateExpiring 'ALERTS{alertname="KVClusterCertificateExpiring", alertstate="firing"}', eval_time: 10m}
      - expr: *KVClusterCertificateExpiring
        eval_time: 12m
        exp_samples:
          - {labels: 'ALERTS{alertname="KVClusterCertificateExpiring", alertstate="firing", severity="warn", instance="n1", job="kvcluster", flag="--tls-cert-file"}', value: 1}
