# page: users get no answers, or many failed or incomplete ones, or the cluster has lost its quorum or blocks.
# warn: a cause that can lead there. docs/runbook.md has an entry for every alert, and alerts_test.yml a test.
# Scrape at least every 15 s, and evaluate at least every 30 s.
# Every aggregation keeps job, namespace and service, which tell clusters apart. Only job is required.
groups:
  - name: kvcluster-pages
    rules:
      - alert: KVClusterDown
        # Also fires for a day after a cluster's targets have vanished, and without end if the job kvcluster has none.
        expr: (group by (job, namespace, service) (last_over_time(kvcluster_ready[1d]) or up{job="kvcluster"}) unless max by (job, namespace, service) (kvcluster_ready) == 1) or on (job) absent(kvcluster_ready{job="kvcluster"})
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "no index node is ready"
          description: "Routers get no cache scores, or Prometheus has lost its targets. Start the nodes. kvcluster status says what a running node waits for."
          runbook_url: https://github.com/kvcluster/kvcluster/blob/main/docs/runbook.md#kvclusterdown
      - alert: KVClusterNoRouters
        expr: group by (job, namespace, service) (last_over_time(kvcluster_proxy_ranks[1d])) unless group by (job, namespace, service) (kvcluster_proxy_ranks)
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "all proxies or pickers of {{ $labels.job }} are gone"
          description: "Their clients get no responses. Read their last log lines, and start them again."
          runbook_url: https://github.com/kvcluster/kvcluster/blob/main/docs/runbook.md#kvclusternorouters
      - alert: KVClusterNoQueryServer
        # The nodes report it, so it does not depend on the query servers' scrape targets.
        expr: max by (job, namespace, service) (kvcluster_query_servers_missing) > 0
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "all query servers of a Dynamo deployment have stopped"
          description: "Its frontends fail every request. kvcluster status names it. Start kvcluster dynamo."
          runbook_url: https://github.com/kvcluster/kvcluster/blob/main/docs/runbook.md#kvclusternoqueryserver
      - alert: KVClusterDynamoUnserved
        expr: max by (job, namespace, service) (kvcluster_dynamo_components_unserved) > 0
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "{{ $value }} of Dynamo's components have no working indexer"
          description: "Their requests fail, although a query server runs. kvcluster status says why."
          runbook_url: https://github.com/kvcluster/kvcluster/blob/main/docs/runbook.md#kvclusterdynamounserved
      - alert: KVClusterDeploymentFails
        # It needs only the nodes' metrics, and gives each deployment its own page.
        expr: max by (job, namespace, service, deployment) (kvcluster_deployment_failing) > 0
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "requests of the Dynamo deployment {{ $labels.deployment }} fail"
          description: "It lacks a working indexer for some or all queries. kvcluster status gives the cause and the remedy."
          runbook_url: https://github.com/kvcluster/kvcluster/blob/main/docs/runbook.md#kvclusterdeploymentfails
      - alert: KVClusterNoLeader
        expr: max by (job, namespace, service) (kvcluster_has_leader) == 0
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "the cluster has lost its quorum"
          description: "Responses are stale, and registrations, failover and repairs have stopped. Restart the dead voters that kvcluster members lists."
          runbook_url: https://github.com/kvcluster/kvcluster/blob/main/docs/runbook.md#kvclusternoleader
      - alert: KVClusterPartitionsUnowned
        # A node without the lease may be cut off, and then takes all others for dead. One that is not ready may be starting.
        # There is no pending period, because the remedy expires after --grace.
        expr: max by (job, namespace, service) (kvcluster_partitions{state="unowned"} and on (job, namespace, service, instance) (kvcluster_lease_held == 1 and kvcluster_ready == 1)) > 0
        labels: {severity: page}
        annotations:
          summary: "{{ $value }} partitions have no live replica"
          description: "Their prompts get no scores. Restart the dead nodes now: after --grace, the workers with blocks there start over. kvcluster shards lists the partitions."
          runbook_url: https://github.com/kvcluster/kvcluster/blob/main/docs/runbook.md#kvclusterpartitionsunowned
      - alert: KVClusterEventsLost
        expr: sum by (job, namespace, service) (increase(kvcluster_ingest_rank_losses_total[10m])) > 0
        labels: {severity: page}
        annotations:
          summary: "ranks have lost blocks that are older than their replay buffers"
          description: "kvcluster workers lists the ranks, which score too low. If nodes have died, all replicas of some blocks were on them. Otherwise events were missed: check the replay endpoints and buffers."
          runbook_url: https://github.com/kvcluster/kvcluster/blob/main/docs/runbook.md#kvclustereventslost
      - alert: KVClusterMemoryLimit
        expr: sum by (job, namespace, service) (increase(kvcluster_ingest_shed_blocks_total[10m])) > 0
        labels: {severity: page}
        annotations:
          summary: "blocks were dropped because a node's memory is full"
          description: "Scores are too low. Add memory or nodes. kvcluster status estimates how much the fleet needs."
          runbook_url: https://github.com/kvcluster/kvcluster/blob/main/docs/runbook.md#kvclustermemorylimit
      - alert: KVClusterMostStreamsDown
        # Responses omit dead workers without a mark. A stopped fleet gets no queries, and does not page.
        expr: (sum by (job, namespace, service) (dynamo_kvindexer_listeners{status!="active"}) / sum by (job, namespace, service) (dynamo_kvindexer_listeners) and sum by (job, namespace, service) (increase(kvcluster_answers_total[2m])) > 5) > 0.5
        for: 10m
        labels: {severity: page}
        annotations:
          summary: "{{ $value | humanizePercentage }} of the ranks deliver no events"
          description: "Those ranks get no scores. kvcluster workers gives the error of each stream."
          runbook_url: https://github.com/kvcluster/kvcluster/blob/main/docs/runbook.md#kvclustermoststreamsdown
      # Each share below needs more than five cases in two minutes. It must outlast that window, so one burst does not page.
      - alert: KVClusterQueriesFail
        expr: (sum by (job, namespace, service) (increase(dynamo_kvindexer_errors_total{status_class="5xx", endpoint=~"/query|/query_by_hash"}[2m])) > 5) / sum by (job, namespace, service) (increase(dynamo_kvindexer_requests_total{endpoint=~"/query|/query_by_hash"}[2m])) > 0.05
        for: 3m
        labels: {severity: page}
        annotations:
          summary: "{{ $value | humanizePercentage }} of the index queries fail"
          description: "Routers get no scores for them. kvcluster status names the cause."
          runbook_url: https://github.com/kvcluster/kvcluster/blob/main/docs/runbook.md#kvclusterqueriesfail
      - alert: KVClusterPartialAnswers
        expr: (sum by (job, namespace, service) (increase(kvcluster_answers_total{completeness=~"partial|stale|partial_stale"}[2m])) > 5) / sum by (job, namespace, service) (increase(kvcluster_answers_total[2m])) > 0.05
        for: 5m
        labels: {severity: page}
        annotations:
          summary: "{{ $value | humanizePercentage }} of the responses are partial or stale"
          description: "Routers miss cached prompts. kvcluster status names the node or worker that is unavailable or behind."
          runbook_url: https://github.com/kvcluster/kvcluster/blob/main/docs/runbook.md#kvclusterpartialanswers
      - alert: KVClusterRequestsFail
        expr: (sum by (job, namespace, service) (increase(kvcluster_proxy_responses_total{result="failed"}[2m])) > 5) / sum by (job, namespace, service) (increase(kvcluster_proxy_responses_total[2m])) > 0.05
        for: 3m
        labels: {severity: page}
        annotations:
          summary: "{{ $value | humanizePercentage }} of the requests fail after all retries"
          description: "Clients receive 5xx, 429 or a broken stream. Run kvcluster status for the last error."
          runbook_url: https://github.com/kvcluster/kvcluster/blob/main/docs/runbook.md#kvclusterrequestsfail
      - alert: KVClusterRoutingWithoutScores
        expr: (sum by (job, namespace, service) (increase(kvcluster_proxy_decisions_total{basis=~"index_failed|tokenizer_failed"}[2m])) > 5) / sum by (job, namespace, service) (increase(kvcluster_proxy_decisions_total[2m])) > 0.1
        for: 10m
        labels: {severity: page}
        annotations:
          summary: "{{ $value | humanizePercentage }} of the requests are routed without cache scores"
          description: "They go by conversation and load, which finds fewer cached prompts. The routers' logs say whether the index or a tokenizer fails. Check kvcluster status, --index-timeout and --tokenize-timeout."
          runbook_url: https://github.com/kvcluster/kvcluster/blob/main/docs/runbook.md#kvclusterroutingwithoutscores
      - alert: KVClusterDynamoQueriesFail
        # An unreadable request counts only as failed, so the ratio can exceed 1.
        expr: clamp_max((sum by (job, namespace, service) (increase(kvcluster_dynamo_requests_failed_total[2m])) > 5) / sum by (job, namespace, service) (increase(kvcluster_dynamo_requests_total[2m])), 1) > 0.05
        for: 3m
        labels: {severity: page}
        annotations:
          summary: "{{ $value | humanizePercentage }} of Dynamo's queries get no response"
          description: "Each one fails a request with HTTP 500. kvcluster status gives the last error. Check --allow-frontends and the network to the frontends."
          runbook_url: https://github.com/kvcluster/kvcluster/blob/main/docs/runbook.md#kvclusterdynamoqueriesfail
      - alert: KVClusterDynamoFrontendFails
        # It reads Dynamo's own metric. No other shows a frontend that cannot reach an indexer, so each is evaluated alone.
        expr: (sum by (job, namespace, service, instance) (increase(dynamo_frontend_requests_total{status="error", error_type="internal"}[2m])) > 5) / sum by (job, namespace, service, instance) (increase(dynamo_frontend_requests_total[2m])) > 0.05
        for: 3m
        labels: {severity: page}
        annotations:
          summary: "{{ $value | humanizePercentage }} of the requests of Dynamo's frontend {{ $labels.instance }} fail"
          description: "Its log gives the error. If that names an indexer, open its address to this frontend. kvcluster status cannot see this fault."
          runbook_url: https://github.com/kvcluster/kvcluster/blob/main/docs/runbook.md#kvclusterdynamofrontendfails
      - alert: KVClusterDynamoWithoutScores
        expr: (sum by (job, namespace, service) (increase(kvcluster_dynamo_queries_unscored_total[2m])) > 5) / sum by (job, namespace, service) (increase(kvcluster_dynamo_queries_total[2m])) > 0.1
        for: 5m
        labels: {severity: page}
        annotations:
          summary: "{{ $value | humanizePercentage }} of Dynamo's queries get no scores"
          description: "Dynamo routes them by load. The query servers' logs give the cause. Check kvcluster status, --server and --index-timeout."
          runbook_url: https://github.com/kvcluster/kvcluster/blob/main/docs/runbook.md#kvclusterdynamowithoutscores

  - name: kvcluster-cluster
    rules:
      - alert: KVClusterNodeDown
        expr: up{job="kvcluster"} == 0
        for: 30s
        labels: {severity: warn}
        annotations:
          summary: "{{ $labels.instance }} is unreachable"
          description: "Restart it with the same data directory. If it will not return, run kvcluster remove NAME."
          runbook_url: https://github.com/kvcluster/kvcluster/blob/main/docs/runbook.md#kvclusternodedown
      - alert: KVClusterMembersDead
        # The other nodes report it, because a pod that stays pending is no scrape target.
        expr: max by (job, namespace, service) (kvcluster_members{state="not_alive"} and on (job, namespace, service, instance) kvcluster_lease_held == 1) > 0
        for: 5m
        labels: {severity: warn}
        annotations:
          summary: "{{ $value }} members of the cluster are dead"
          description: "kvcluster members names them. Restart each with its data directory. If one will not return, run kvcluster remove NAME."
          runbook_url: https://github.com/kvcluster/kvcluster/blob/main/docs/runbook.md#kvclustermembersdead
      - alert: KVClusterNotReady
        expr: (kvcluster_ready unless kvcluster_quarantined > 0) == 0
        for: 2m
        labels: {severity: warn}
        annotations:
          summary: "{{ $labels.instance }} is not ready"
          description: "GET /ready reports what the node is waiting for. Gateways should use another node."
          runbook_url: https://github.com/kvcluster/kvcluster/blob/main/docs/runbook.md#kvclusternotready
      - alert: KVClusterCannotProveItsMap
        expr: kvcluster_lease_held == 0
        for: 30s
        labels: {severity: warn}
        annotations:
          summary: "{{ $labels.instance }} marks responses as stale or refuses queries"
          description: "The node cannot reach a leader to confirm its shard map. Check the quorum and the network."
          runbook_url: https://github.com/kvcluster/kvcluster/blob/main/docs/runbook.md#kvclustercannotproveitsmap
      - alert: KVClusterZoneCritical
        expr: max by (job, namespace, service, failure_zone) (kvcluster_zone_critical) > 0
        for: 10m
        labels: {severity: warn}
        annotations:
          summary: "losing zone {{ $labels.failure_zone }} would cost the quorum or a partition"
          description: "kvcluster status says which. Keep live nodes in three zones, and at least two replicas."
          runbook_url: https://github.com/kvcluster/kvcluster/blob/main/docs/runbook.md#kvclusterzonecritical
      - alert: KVClusterMachineCritical
        expr: max by (job, namespace, service) (kvcluster_critical_machines) > 0
        for: 10m
        labels: {severity: warn}
        annotations:
          summary: "losing one machine would cost the quorum or a partition"
          description: "kvcluster status says which. Keep live nodes on three machines, and at least two replicas."
          runbook_url: https://github.com/kvcluster/kvcluster/blob/main/docs/runbook.md#kvclustermachinecritical
      - alert: KVClusterNoSpareRoom
        expr: max by (job, namespace, service) (kvcluster_memory_shortfall_bytes) > 0
        for: 10m
        labels: {severity: warn}
        annotations:
          summary: "the other nodes could not hold the share of one node"
          description: "Without that node, partitions stay under-replicated. kvcluster status says how much is missing. Add a node, or raise the nodes' memory."
          runbook_url: https://github.com/kvcluster/kvcluster/blob/main/docs/runbook.md#kvclusternospareroom
      - alert: KVClusterLinkCut
        expr: kvcluster_link_relayed_peers > 0
        for: 1m
        labels: {severity: warn}
        annotations:
          summary: "{{ $labels.instance }} reaches {{ $value }} peers only through another node"
          description: "Responses are complete, but the relay carries extra traffic. kvcluster status names the pairs. Check the network and the link port between them."
          runbook_url: https://github.com/kvcluster/kvcluster/blob/main/docs/runbook.md#kvclusterlinkcut
      - alert: KVClusterCopiesMissing
        expr: max by (job, namespace, service) (kvcluster_partitions{state="unready"}) > 0
        for: 10m
        labels: {severity: warn}
        annotations:
          summary: "{{ $value }} partitions are under-replicated"
          description: "kvcluster shards shows resync progress. If nothing moves, check that enough nodes are alive to hold the replicas."
          runbook_url: https://github.com/kvcluster/kvcluster/blob/main/docs/runbook.md#kvclustercopiesmissing
      - alert: KVClusterOutOfBalance
        # Rebalancing starts at 1.2. Three equal nodes with two replicas cannot exceed 1.5.
        # A small index is left uneven on purpose.
        expr: max by (job, namespace, service) (kvcluster_balance_ratio and on (job, namespace, service) sum by (job, namespace, service) (kvcluster_index_held_blocks) > 1e6) > 1.3
        for: 30m
        labels: {severity: warn}
        annotations:
          summary: "the fullest node holds {{ $value | humanize }} times its share"
          description: "Shares follow --weight. kvcluster shards shows moves and the largest partition. One stream's blocks in a partition cannot be split among nodes."
          runbook_url: https://github.com/kvcluster/kvcluster/blob/main/docs/runbook.md#kvclusteroutofbalance
      - alert: KVClusterNearlyFull
        expr: kvcluster_utilization_ratio > 0.8
        for: 5m
        labels: {severity: warn}
        annotations:
          summary: "{{ $labels.instance }} uses {{ $value | humanizePercentage }} of its {{ $labels.resource }}"
          description: "A full node falls behind the engines. Follow the remedy in kvcluster status."
          runbook_url: https://github.com/kvcluster/kvcluster/blob/main/docs/runbook.md#kvclusternearlyfull
      - alert: KVClusterEventsOutOfBalance
        # Uneven events do no harm while every node is mostly idle.
        expr: max by (job, namespace, service) (kvcluster_event_balance_ratio and on (job, namespace, service) max by (job, namespace, service) (kvcluster_utilization_ratio) > 0.4) > 1.5
        for: 30m
        labels: {severity: warn}
        annotations:
          summary: "the busiest node reads {{ $value | humanize }} times its share of the events"
          description: "Shares follow --weight. kvcluster status shows each node's events. One stream cannot be split among nodes."
          runbook_url: https://github.com/kvcluster/kvcluster/blob/main/docs/runbook.md#kvclustereventsoutofbalance
      - alert: KVClusterTwoClusters
        expr: kvcluster_strangers > 0
        for: 30s
        labels: {severity: warn}
        annotations:
          summary: "{{ $labels.instance }} sees {{ $value }} nodes of another cluster with the same name"
          description: "A node with an empty data directory and no --seeds bootstrapped a second cluster. kvcluster status names it. Stop it, empty its directory and start it with seeds."
          runbook_url: https://github.com/kvcluster/kvcluster/blob/main/docs/runbook.md#kvclustertwoclusters
      - alert: KVClusterLogLags
        # A node that receives no entries cannot know that it lags, so compare it with the others.
        expr: max by (job, namespace, service) (kvcluster_raft_commit_index offset 1m) - on (job, namespace, service) group_right kvcluster_raft_applied_index > 0
        for: 1m
        labels: {severity: warn}
        annotations:
          summary: "{{ $labels.instance }} has not applied {{ $value }} Raft entries committed over a minute ago"
          description: "Check the node's disk and its Raft port. kvcluster members shows why a node is stuck."
          runbook_url: https://github.com/kvcluster/kvcluster/blob/main/docs/runbook.md#kvclusterloglags
      - alert: KVClusterDiskNearlyFull
        expr: kvcluster_disk_low == 1
        for: 1m
        labels: {severity: warn}
        annotations:
          summary: "the data directory of {{ $labels.instance }} is nearly full"
          description: "The node gives up leadership, and stops following Raft when the disk is full. Free disk space; the node recovers automatically."
          runbook_url: https://github.com/kvcluster/kvcluster/blob/main/docs/runbook.md#kvclusterdisknearlyfull
      - alert: KVClusterDiskFull
        expr: kvcluster_disk_full == 1
        for: 1m
        labels: {severity: warn}
        annotations:
          summary: "the data directory of {{ $labels.instance }} is full"
          description: "The node stays out of elections, stores no Raft entries and writes no snapshots. Free disk space; the node recovers automatically."
          runbook_url: https://github.com/kvcluster/kvcluster/blob/main/docs/runbook.md#kvclusterdiskfull
      - alert: KVClusterBehind
        expr: kvcluster_behind_seconds > 0
        for: 1m
        labels: {severity: warn}
        annotations:
          summary: "{{ $labels.instance }} is up to {{ $value | humanizeDuration }} behind the engines"
          description: "Scores are outdated and responses are partial. kvcluster status names the cause, and says whether more nodes would help."
          runbook_url: https://github.com/kvcluster/kvcluster/blob/main/docs/runbook.md#kvclusterbehind
      - alert: KVClusterNodeQuarantined
        # Every node reports it, because the slow one may not be scraped.
        expr: max by (job, namespace, service, member, cause) (kvcluster_member_quarantined) > 0
        for: 30s
        labels: {severity: warn}
        annotations:
          summary: "{{ $labels.member }} is quarantined because of its {{ $labels.cause }}"
          description: "Check that machine; more nodes are not needed. It regains its work in steps, and this alert lasts until it has all of it."
          runbook_url: https://github.com/kvcluster/kvcluster/blob/main/docs/runbook.md#kvclusternodequarantined
      - alert: KVClusterSnapshotsFail
        expr: kvcluster_snapshot_failing == 1
        for: 10m
        labels: {severity: warn}
        annotations:
          summary: "{{ $labels.instance }} cannot write index snapshots"
          description: "A restart of all nodes could lose blocks. kvcluster snapshot tries again and prints the error."
          runbook_url: https://github.com/kvcluster/kvcluster/blob/main/docs/runbook.md#kvclustersnapshotsfail
      - alert: KVClusterSecretInvalid
        expr: kvcluster_secret_invalid == 1
        for: 5m
        labels: {severity: warn}
        annotations:
          summary: "{{ $labels.instance }} cannot reload its {{ $labels.flag }}"
          description: "The process could not start again. Correct the file; kvcluster status has the error."
          runbook_url: https://github.com/kvcluster/kvcluster/blob/main/docs/runbook.md#kvclustersecretinvalid
      - alert: KVClusterCertificateExpiring
        expr: kvcluster_certificate_expiring == 1
        for: 5m
        labels: {severity: warn}
        annotations:
          summary: "the certificate in {{ $labels.flag }} of {{ $labels.instance }} is near or past its end"
          description: "Clients refuse it after its end. Replace the file, which needs no restart."
          runbook_url: https://github.com/kvcluster/kvcluster/blob/main/docs/runbook.md#kvclustercertificateexpiring
      - alert: KVClusterIndexStalled
        expr: kvcluster_index_stalled == 1
        for: 1m
        labels: {severity: warn}
        annotations:
          summary: "a lane or event loop of {{ $labels.instance }} makes no progress"
          description: "Other nodes take over its streams and replicas. Send SIGQUIT to log its goroutines and end it, then start it again."
          runbook_url: https://github.com/kvcluster/kvcluster/blob/main/docs/runbook.md#kvclusterindexstalled

  - name: kvcluster-streams
    rules:
      - alert: KVClusterStreamDegraded
        expr: kvcluster_degraded_streams > 0
        for: 1m
        labels: {severity: warn}
        annotations:
          summary: "{{ $value }} ranks lost events and kept their blocks"
          description: "Under --on-loss=keep their scores may be too high or too low. kvcluster workers lists them. Reset the engine's prefix cache or restart it."
          runbook_url: https://github.com/kvcluster/kvcluster/blob/main/docs/runbook.md#kvclusterstreamdegraded
      - alert: KVClusterStreamFailed
        expr: sum by (job, namespace, service, instance) (dynamo_kvindexer_listeners{status="failed"}) > 0
        for: 1m
        labels: {severity: warn}
        annotations:
          summary: "{{ $value }} streams failed"
          description: "kvcluster workers shows the last error of each."
          runbook_url: https://github.com/kvcluster/kvcluster/blob/main/docs/runbook.md#kvclusterstreamfailed
      - alert: KVClusterStreamWarning
        expr: sum by (job, namespace, service, instance, kind) (kvcluster_stream_warnings) > 0
        for: 15m # longer than the ten-minute note after a successful failover
        labels: {severity: warn}
        annotations:
          summary: "{{ $value }} streams have the warning {{ $labels.kind }}"
          description: "kvcluster workers shows each warning and its remedy."
          runbook_url: https://github.com/kvcluster/kvcluster/blob/main/docs/runbook.md#kvclusterstreamwarning
      - alert: KVClusterSequenceGaps
        expr: sum by (job, namespace, service, instance, instance_id, dp_rank) (rate(kvcluster_stream_sequence_gaps_total[5m])) > 0
        for: 15m
        labels: {severity: warn}
        annotations:
          summary: "worker {{ $labels.instance_id }} rank {{ $labels.dp_rank }} keeps dropping batches"
          description: "The stream depends on replay. Raise the engine's hwm, or give the node more CPU."
          runbook_url: https://github.com/kvcluster/kvcluster/blob/main/docs/runbook.md#kvclustersequencegaps
      - alert: KVClusterLag
        expr: histogram_quantile(0.99, sum by (job, namespace, service, instance, le) (rate(kvcluster_lag_seconds_bucket[5m]))) > 1
        for: 5m
        labels: {severity: warn}
        annotations:
          summary: "events take {{ $value | humanizeDuration }} from the engine to the index (p99)"
          description: "Scores reflect stores and evictions that much later. A constant skew of a worker's clock does not count."
          runbook_url: https://github.com/kvcluster/kvcluster/blob/main/docs/runbook.md#kvclusterlag

  - name: kvcluster-index
    rules:
      - alert: KVClusterIndexFaults
        expr: increase(kvcluster_index_faults_total[10m]) > 0
        labels: {severity: warn}
        annotations:
          summary: "the index of {{ $labels.instance }} rejected {{ $value | humanize }} frames"
          description: "The affected replicas are resynced. This is a bug or memory exhaustion: report the log line with the slot, partition and sequence."
          runbook_url: https://github.com/kvcluster/kvcluster/blob/main/docs/runbook.md#kvclusterindexfaults
      - alert: KVClusterMemoryLow
        expr: kvcluster_memory_fill_ratio > 0.85
        for: 1m
        labels: {severity: warn}
        annotations:
          summary: "the memory of {{ $labels.instance }} is {{ $value | humanizePercentage }} full"
          description: "A full node drops blocks, which lowers scores. Follow the remedy in kvcluster status."
          runbook_url: https://github.com/kvcluster/kvcluster/blob/main/docs/runbook.md#kvclustermemorylow
      - alert: KVClusterReaderStalls
        expr: kvcluster_index_oldest_pin_seconds > 5
        for: 1m
        labels: {severity: warn}
        annotations:
          summary: "a query has been reading the index of {{ $labels.instance }} for {{ $value | humanizeDuration }}"
          description: "It delays memory reuse. Check for CPU throttling, swapping or a paused virtual machine."
          runbook_url: https://github.com/kvcluster/kvcluster/blob/main/docs/runbook.md#kvclusterreaderstalls
      - alert: KVClusterServerErrors
        # Every restart fails /ready, which has an alert of its own.
        expr: sum by (job, namespace, service, instance, endpoint) (rate(dynamo_kvindexer_errors_total{status_class="5xx", endpoint!="/ready"}[5m])) > 0
        for: 2m
        labels: {severity: warn}
        annotations:
          summary: "{{ $labels.instance }} responds to {{ $labels.endpoint }} with server errors"
          description: "The response body gives the cause. Check kvcluster status and the node's log."
          runbook_url: https://github.com/kvcluster/kvcluster/blob/main/docs/runbook.md#kvclusterservererrors

  # Each rule gives one alert per cluster or set of routers, however many engines and routers are affected.
  # The first three read the nodes' metrics, and the others those of the proxies and pickers.
  - name: kvcluster-routing
    rules:
      - alert: KVClusterRouterVanished
        expr: max by (job, namespace, service) (kvcluster_routers{state="vanished"}) > 0
        for: 30s
        labels: {severity: warn}
        annotations:
          summary: "{{ $value }} routers stopped reporting without a shutdown"
          description: "kvcluster status names them. Check whether they crashed, ran out of memory or lost their connection to the nodes."
          runbook_url: https://github.com/kvcluster/kvcluster/blob/main/docs/runbook.md#kvclusterroutervanished
      - alert: KVClusterEnginesOut
        expr: max by (job, namespace, service) (kvcluster_routed_ranks_out) > 0
        for: 5m
        labels: {severity: warn}
        annotations:
          summary: "routers have taken {{ $value }} ranks out of service"
          description: "Other ranks take their requests. The dashboard's Routing page gives each cause. Restart the engine, or run kvcluster drain ID during repairs."
          runbook_url: https://github.com/kvcluster/kvcluster/blob/main/docs/runbook.md#kvclusterenginesout
      - alert: KVClusterModelSaturated
        # The nodes judge all routers' queues together. A batch that waits while others are fast does not count.
        expr: max by (job, namespace, service, model, routing_group) (kvcluster_model_saturated) > 0
        for: 5m
        labels: {severity: warn}
        annotations:
          summary: "the engines of {{ $labels.model }} cannot keep up"
          description: "Most tenants wait 5 s or more for an engine, and kvcluster status shows which. Add engines, or give batch jobs a low priority."
          runbook_url: https://github.com/kvcluster/kvcluster/blob/main/docs/runbook.md#kvclustermodelsaturated
      - alert: KVClusterManyEnginesOut
        expr: max by (job, namespace, service) (count by (job, namespace, service, instance) (kvcluster_proxy_rank_out{reason!="draining"}) / on (job, namespace, service, instance) kvcluster_proxy_ranks) > 0.25
        for: 1m
        labels: {severity: warn}
        annotations:
          summary: "a router has {{ $value | humanizePercentage }} of its ranks out of service"
          description: "The dashboard's Routing page gives the causes. If only one router is affected, check its network. If the engines are refusing requests, add capacity."
          runbook_url: https://github.com/kvcluster/kvcluster/blob/main/docs/runbook.md#kvclustermanyenginesout
      - alert: KVClusterEngineErrors
        expr: sum by (job, namespace, service) (rate(kvcluster_proxy_requests_total{status=~"5..|error"}[5m])) / sum by (job, namespace, service) (rate(kvcluster_proxy_requests_total[5m])) > 0.05
        for: 5m
        labels: {severity: warn}
        annotations:
          summary: "{{ $value | humanizePercentage }} of the attempts to reach an engine fail"
          description: "Refused attempts are retried elsewhere; other failures reach the clients. Sort the Routing page by errors, and read the logs of those engines."
          runbook_url: https://github.com/kvcluster/kvcluster/blob/main/docs/runbook.md#kvclusterengineerrors
      - alert: KVClusterRouterRefuses
        expr: sum by (job, namespace, service, reason) (rate(kvcluster_proxy_refusals_total{reason=~"no_workers|engines_unreachable|overloaded|headers_overloaded"}[1m])) > 0
        for: 2m
        labels: {severity: warn}
        annotations:
          summary: "routers refuse {{ $value | humanize }} requests a second with {{ $labels.reason }}"
          description: "If they are overloaded, add routers or raise their --body-memory. Otherwise no engine is available: check kvcluster workers and the Routing page."
          runbook_url: https://github.com/kvcluster/kvcluster/blob/main/docs/runbook.md#kvclusterrouterrefuses
      - alert: KVClusterRequestsRejected
        expr: sum by (job, namespace, service) (rate(kvcluster_proxy_responses_total{result="rejected"}[5m])) / sum by (job, namespace, service) (rate(kvcluster_proxy_responses_total[5m])) > 0.9
        for: 5m
        labels: {severity: warn}
        annotations:
          summary: "{{ $value | humanizePercentage }} of the requests receive 4xx"
          description: "Check the clients' model names and keys, and the engines' logs. Run kvcluster status for the last error."
          runbook_url: https://github.com/kvcluster/kvcluster/blob/main/docs/runbook.md#kvclusterrequestsrejected
      - alert: KVClusterModelWithoutWorkers
        expr: max by (job, namespace, service) (kvcluster_proxy_models_without_workers) > 0
        for: 2m
        labels: {severity: warn}
        annotations:
          summary: "{{ $value }} models have no worker"
          description: "Their requests receive 503. Run kvcluster status for their names. Start a worker, or undo a drain."
          runbook_url: https://github.com/kvcluster/kvcluster/blob/main/docs/runbook.md#kvclustermodelwithoutworkers
      - alert: KVClusterPredictedHitsMissing
        # Compares only the responses that have both a prediction and the engine's count. Below 100 tokens a second, that is noise.
        expr: sum by (job, namespace, service) (rate(kvcluster_proxy_actual_cached_tokens_total[10m]) - rate(kvcluster_proxy_unpredicted_cached_tokens_total[10m])) / (sum by (job, namespace, service) (rate(kvcluster_proxy_predicted_cached_tokens_total{reported="true"}[10m])) > 100) < 0.5
        for: 15m
        labels: {severity: warn}
        annotations:
          summary: "engines find only {{ $value | humanizePercentage }} of the cached tokens that the index predicts"
          description: "The index credits blocks that the engines lack. Check kvcluster workers for stream warnings, and that each serving URL belongs to the engine that publishes the worker's events."
          runbook_url: https://github.com/kvcluster/kvcluster/blob/main/docs/runbook.md#kvclusterpredictedhitsmissing
      - alert: KVClusterHitRateFell
        # The node that measures a model finds a rise within minutes, and weighs its evidence, so this needs no "for".
        # A failover resets that node's usual share. The second part therefore compares the best of the last 20 minutes with
        # the day before them, for models that get 100 tokens a second.
        expr: max by (job, namespace, service, model, routing_group, cause) (kvcluster_miss_rise) > 0 or on (job, namespace, service, model, routing_group) ((1 - max_over_time(max by (job, namespace, service, model, routing_group) (kvcluster_hit_rate)[20m:1m])) / clamp_min(1 - avg_over_time(max by (job, namespace, service, model, routing_group) (kvcluster_hit_rate offset 20m)[1d:5m]), 0.02) and max by (job, namespace, service, model, routing_group) (kvcluster_hit_rate offset 20m) and sum by (job, namespace, service, model, routing_group) (rate(kvcluster_prompt_tokens_total[5m])) > 100) > 2
        labels: {severity: warn}
        annotations:
          summary: "{{ $labels.model }} misses {{ $value | humanize }} times its usual share of tokens{{ with $labels.cause }} (cause: {{ . }}){{ end }}"
          description: "Engines compute more prompts again. Run kvcluster misses for the cause and its remedy."
          runbook_url: https://github.com/kvcluster/kvcluster/blob/main/docs/runbook.md#kvclusterhitratefell
      - alert: KVClusterDynamoUnconfirmed
        expr: max by (job, namespace, service, deployment) (kvcluster_deployment_unconfirmed) > 0
        for: 5m
        labels: {severity: warn}
        annotations:
          summary: "a query server of the Dynamo deployment {{ $labels.deployment }} serves no frontend"
          description: "Either the deployment has no traffic, or its frontends cannot reach that query server. kvcluster status names it."
          runbook_url: https://github.com/kvcluster/kvcluster/blob/main/docs/runbook.md#kvclusterdynamounconfirmed
