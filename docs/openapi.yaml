openapi: 3.0.3
info:
  title: kvcluster
  version: "1"
  description: >-
    The routes of a node and the JSON fields of the Dynamo dialect. api.md describes the Mooncake dialects.
    Later versions may add response fields.
  license: {name: Apache-2.0}
servers:
  - url: http://127.0.0.1:8090
security: [{}, {bearer: []}]
paths:
  /query:
    post:
      operationId: query
      summary: Score a prompt given as tokens
      parameters:
        - {name: X-Kvcluster-Whole-Prompt, in: header, description: "See api.md, Queries for a prefix", schema: {type: string}}
        - {name: X-Kvcluster-Held-Before, in: header, description: "See api.md, Queries for a prefix", schema: {type: string}}
        - {name: X-Kvcluster-Timeout-Ms, in: header, description: "See api.md, Too many queries", schema: {type: integer}}
        - {name: X-Kvcluster-Rank-Table, in: header, description: The rank table that a client of compact scores has, schema: {type: string}}
      requestBody:
        required: true
        content:
          application/json: {schema: {$ref: "#/components/schemas/Query"}}
          application/vnd.kvcluster.packed: {schema: {type: string, format: binary, description: "See api.md, Packed queries"}}
      responses:
        "200":
          description: Scores in tokens
          content:
            application/json: {schema: {$ref: "#/components/schemas/Scores"}}
            application/vnd.kvcluster.scores: {schema: {type: string, format: binary, description: "See api.md, Compact scores"}}
          headers:
            X-Kvcluster-Partial: {schema: {type: boolean}}
            X-Kvcluster-Stale: {schema: {type: boolean}}
            X-Kvcluster-Events-Lost: {schema: {type: integer}}
            X-Kvcluster-Block-Size: {description: Hashes of this block size may replace tokens, schema: {type: integer}}
        "404": {$ref: "#/components/responses/Error"}
        default: {$ref: "#/components/responses/Error"}
  /query_by_hash:
    post:
      operationId: queryByHash
      summary: Score a prompt given as block hashes
      parameters:
        - {name: X-Kvcluster-Whole-Prompt, in: header, description: "See api.md, Queries for a prefix", schema: {type: string}}
        - {name: X-Kvcluster-Held-Before, in: header, description: "See api.md, Queries for a prefix", schema: {type: string}}
        - {name: X-Kvcluster-Block-Size, in: header, description: "See api.md, Hashes in place of tokens", schema: {type: integer}}
        - {name: X-Kvcluster-Timeout-Ms, in: header, description: "See api.md, Too many queries", schema: {type: integer}}
        - {name: X-Kvcluster-Rank-Table, in: header, description: The rank table that a client of compact scores has, schema: {type: string}}
      requestBody:
        required: true
        content:
          application/json: {schema: {$ref: "#/components/schemas/HashQuery"}}
          application/vnd.kvcluster.packed: {schema: {type: string, format: binary, description: "See api.md, Packed queries"}}
      responses:
        "200":
          description: Scores in tokens
          content:
            application/json: {schema: {$ref: "#/components/schemas/Scores"}}
            application/vnd.kvcluster.scores: {schema: {type: string, format: binary, description: "See api.md, Compact scores"}}
          headers:
            X-Kvcluster-Partial: {schema: {type: boolean}}
            X-Kvcluster-Stale: {schema: {type: boolean}}
            X-Kvcluster-Events-Lost: {schema: {type: integer}}
            X-Kvcluster-Block-Size: {description: Hashes of this block size may replace tokens, schema: {type: integer}}
        "404": {$ref: "#/components/responses/Error"}
        "412": {$ref: "#/components/responses/Error"}
        default: {$ref: "#/components/responses/Error"}
  /explain:
    get:
      operationId: explainByParameters
      summary: "Explain one rank's score; takes the scalar and integer array fields of ExplainRequest"
      parameters:
        - {name: model_name, in: query, required: true, schema: {type: string}}
        - {name: instance_id, in: query, required: true, schema: {type: string}}
        - {name: token_ids, in: query, explode: false, schema: {type: array, items: {type: integer}}}
        - {name: dp_rank, in: query, schema: {type: integer}}
        - {name: routing_group, in: query, schema: {type: string}}
        - {name: lora_name, in: query, schema: {type: string}}
        - {name: cache_salt, in: query, schema: {type: string}}
        - {name: format, in: query, schema: {type: string, enum: [json, text]}}
      responses:
        "200":
          description: The explanation
          content:
            application/json: {schema: {$ref: "#/components/schemas/Explanation"}}
            text/plain: {schema: {type: string}}
        "400": {$ref: "#/components/responses/Error"}
        "404": {$ref: "#/components/responses/Error"}
        default: {$ref: "#/components/responses/Error"}
    post:
      operationId: explain
      summary: "Explain one rank's score"
      parameters:
        - {name: format, in: query, schema: {type: string, enum: [json, text]}}
      requestBody:
        required: true
        content: {application/json: {schema: {$ref: "#/components/schemas/ExplainRequest"}}}
      responses:
        "200":
          description: The explanation
          content:
            application/json: {schema: {$ref: "#/components/schemas/Explanation"}}
            text/plain: {schema: {type: string}}
        "400": {$ref: "#/components/responses/Error"}
        "404": {$ref: "#/components/responses/Error"}
        default: {$ref: "#/components/responses/Error"}
  /explore:
    post:
      operationId: explore
      summary: Score and explain a prompt in any form that kvcluster query reads, without counting it as traffic
      requestBody:
        required: true
        content: {application/json: {schema: {$ref: "#/components/schemas/ExploreRequest"}}}
      responses:
        "200":
          description: The scores, and the explanation if requested
          content: {application/json: {schema: {$ref: "#/components/schemas/Exploration"}}}
        "400": {$ref: "#/components/responses/Error"}
        "404": {$ref: "#/components/responses/Error"}
        default: {$ref: "#/components/responses/Error"}
  /register:
    post:
      operationId: register
      summary: Register one rank of a worker
      requestBody:
        required: true
        content: {application/json: {schema: {$ref: "#/components/schemas/Registration"}}}
      responses:
        "201":
          description: Done
          content: {application/json: {schema: {$ref: "#/components/schemas/Done"}}}
        "409": {$ref: "#/components/responses/Error"}
        default: {$ref: "#/components/responses/Error"}
  /unregister:
    post:
      operationId: unregister
      summary: Unregister a worker or one rank
      requestBody:
        required: true
        content: {application/json: {schema: {$ref: "#/components/schemas/Unregistration"}}}
      responses:
        "200":
          description: Done
          content: {application/json: {schema: {$ref: "#/components/schemas/Done"}}}
        "404": {$ref: "#/components/responses/Error"}
        default: {$ref: "#/components/responses/Error"}
  /drain:
    post:
      operationId: drain
      summary: Make a worker unroutable, and keep its blocks and streams
      requestBody:
        required: true
        content: {application/json: {schema: {$ref: "#/components/schemas/DrainRequest"}}}
      responses:
        "200":
          description: "The worker's state afterwards"
          content: {application/json: {schema: {$ref: "#/components/schemas/Drain"}}}
        "404": {$ref: "#/components/responses/Error"}
        "409": {$ref: "#/components/responses/Error"}
        default: {$ref: "#/components/responses/Error"}
  /undrain:
    post:
      operationId: undrain
      summary: Undo one party's drain of a worker
      requestBody:
        required: true
        content: {application/json: {schema: {$ref: "#/components/schemas/DrainRequest"}}}
      responses:
        "200":
          description: "The worker's state afterwards"
          content: {application/json: {schema: {$ref: "#/components/schemas/Drain"}}}
        "404": {$ref: "#/components/responses/Error"}
        "409": {$ref: "#/components/responses/Error"}
        default: {$ref: "#/components/responses/Error"}
  /workers:
    get:
      operationId: listWorkers
      summary: List workers and their streams
      parameters:
        - {name: model_name, in: query, schema: {type: string}}
        - {name: routing_group, in: query, schema: {type: string}}
        - {name: instance_id, in: query, schema: {type: string}}
        - {name: streams, in: query, description: "false lists only the registrations, with every stream as pending, and takes precedence over view", schema: {type: boolean, default: true}}
        - {name: view, in: query, description: "routing leaves out counters and warnings, and adds an ETag", schema: {type: string, enum: [routing]}}
        - {name: unless_digest, in: query, description: "With view=routing, the status is 304 if all registrations have this digest (Go: catalog.View.Digest), in lower-case hexadecimal", schema: {type: string}}
        - {name: If-None-Match, in: header, schema: {type: string}}
        - {name: X-Kvcluster-Known-Workers, in: header, description: "With view=routing, asks for WorkerChanges. The value is the digests of the caller's list, or none.", schema: {type: string}}
      responses:
        "304":
          description: The routing view is unchanged
        "200":
          description: The workers. A node that starts without a quorum lists those in its own log and sets X-Kvcluster-Unconfirmed.
          content:
            application/json: {schema: {type: array, items: {$ref: "#/components/schemas/Worker"}}}
            application/vnd.kvcluster.workers+json: {schema: {$ref: "#/components/schemas/WorkerChanges"}}
        default: {$ref: "#/components/responses/Error"}
  /health:
    get:
      operationId: health
      summary: Liveness probe
      responses:
        "200":
          description: The process is running
        default: {$ref: "#/components/responses/Error"}
  /ready:
    get:
      operationId: ready
      summary: Readiness probe
      parameters:
        - name: check
          in: query
          description: "isolation also fails on a node that is cut off and knows of healthy nodes; quorum fails on any node that is stuck or cannot confirm its shard map"
          schema: {type: string, enum: [isolation, quorum]}
      responses:
        "200":
          description: Ready
          content: {application/json: {schema: {$ref: "#/components/schemas/Readiness"}}}
        "503":
          description: Not ready
          content: {application/json: {schema: {$ref: "#/components/schemas/Readiness"}}}
        default: {$ref: "#/components/responses/Error"}
  /status:
    get:
      operationId: status
      summary: Problems and summary of this node
      parameters:
        - {name: activity, in: query, description: Adds the last five minutes of this node, schema: {type: boolean}}
      responses:
        "200":
          description: Starting is returned until the node has joined its cluster
          content: {application/json: {schema: {anyOf: [{$ref: "#/components/schemas/Status"}, {$ref: "#/components/schemas/Starting"}]}}}
        default: {$ref: "#/components/responses/Error"}
  /misses:
    get:
      operationId: misses
      summary: Why the prompts of each model miss the caches, and the hit rate by capacity
      parameters:
        - {name: model, in: query, description: Only this model, schema: {type: string}}
      responses:
        "200":
          description: The models with recent queries
          content: {application/json: {schema: {$ref: "#/components/schemas/Misses"}}}
        default: {$ref: "#/components/responses/Error"}
  /routing:
    get:
      operationId: routing
      summary: What the proxies and pickers have reported
      parameters:
        - {name: engines, in: query, description: "Only the engines that are out, and no history", schema: {type: string, enum: [out]}}
      responses:
        "200":
          description: The routers, their engines and the last minutes
          content: {application/json: {schema: {$ref: "#/components/schemas/Routing"}}}
        default: {$ref: "#/components/responses/Error"}
  /routing/report:
    post:
      operationId: report
      summary: Report a router's traffic and health, every 2 s and in at most 4 MiB
      requestBody:
        required: true
        content: {application/json: {schema: {$ref: "#/components/schemas/RouterReport"}}}
      responses:
        "200":
          description: Done
          content: {application/json: {schema: {$ref: "#/components/schemas/Done"}}}
        "429": {$ref: "#/components/responses/Error"}
        default: {$ref: "#/components/responses/Error"}
  /metrics:
    get:
      operationId: metrics
      summary: Prometheus metrics
      responses:
        "200":
          description: Text exposition format
          content:
            text/plain: {schema: {type: string}}
        default: {$ref: "#/components/responses/Error"}
  /ui:
    get:
      operationId: dashboard
      summary: The dashboard, to which / redirects
      responses:
        "200":
          description: The page
          content:
            text/html: {schema: {type: string}}
        default: {$ref: "#/components/responses/Error"}
  /members:
    get:
      operationId: listMembers
      summary: List the nodes
      responses:
        "200":
          description: The nodes
          content: {application/json: {schema: {type: array, items: {$ref: "#/components/schemas/Member"}}}}
        default: {$ref: "#/components/responses/Error"}
  /members/{name}:
    delete:
      operationId: removeMember
      summary: Remove a dead node
      parameters:
        - {name: name, in: path, required: true, schema: {type: string}}
        - {name: force, in: query, schema: {type: boolean}, description: Remove a node that appears alive}
      responses:
        "200":
          description: Done
          content: {application/json: {schema: {$ref: "#/components/schemas/Done"}}}
        "404": {$ref: "#/components/responses/Error"}
        "409": {$ref: "#/components/responses/Error"}
        default: {$ref: "#/components/responses/Error"}
  /members/{name}/leave:
    post:
      operationId: leaveMember
      summary: Drain a live node and remove it
      parameters:
        - {name: name, in: path, required: true, schema: {type: string}}
      responses:
        "202":
          description: The leave is committed; /members shows its progress
          content: {application/json: {schema: {$ref: "#/components/schemas/Done"}}}
        "404": {$ref: "#/components/responses/Error"}
        "409": {$ref: "#/components/responses/Error"}
        default: {$ref: "#/components/responses/Error"}
  /shards:
    get:
      operationId: shards
      summary: The shard map and moves in progress
      responses:
        "200":
          description: The shard map
          content: {application/json: {schema: {$ref: "#/components/schemas/Shards"}}}
        default: {$ref: "#/components/responses/Error"}
  /replicas:
    get:
      operationId: replicas
      summary: Show the replication factor
      responses:
        "200":
          description: The replication factor
          content: {application/json: {schema: {$ref: "#/components/schemas/Replicas"}}}
        default: {$ref: "#/components/responses/Error"}
    post:
      operationId: setReplicas
      summary: Change the replication factor
      parameters:
        - {name: count, in: query, required: true, schema: {type: integer, minimum: 1, maximum: 7}}
      responses:
        "200":
          description: The change is committed, and replicas move in the background
          content: {application/json: {schema: {$ref: "#/components/schemas/Replicas"}}}
        "409": {$ref: "#/components/responses/Error"}
        default: {$ref: "#/components/responses/Error"}
  /snapshot:
    post:
      operationId: snapshot
      summary: "Write this node's index snapshot"
      responses:
        "200":
          description: The snapshot is on disk
          content: {application/json: {schema: {$ref: "#/components/schemas/Snapshot"}}}
        "409": {$ref: "#/components/responses/Error"}
        default: {$ref: "#/components/responses/Error"}
  /dump:
    get:
      operationId: dump
      summary: "Stream the index as Dynamo's router events"
      parameters:
        - {name: model_name, in: query, schema: {type: string}}
        - {name: routing_group, in: query, schema: {type: string}}
        - {name: format, in: query, schema: {type: string, enum: [ndjson]}}
      responses:
        "200":
          description: Events by group, or one event per line
          content:
            application/json: {schema: {type: object}}
            application/x-ndjson: {schema: {type: string}}
        default: {$ref: "#/components/responses/Error"}
  /services:
    get:
      operationId: services
      summary: "Mooncake's list of subscriptions"
      parameters:
        - {name: format, in: query, schema: {type: string, enum: [json]}}
      responses:
        "200":
          description: msgpack unless JSON is requested
          content:
            application/json: {schema: {type: object}}
            application/msgpack: {schema: {type: object}}
        default: {$ref: "#/components/responses/Error"}
  /global_view:
    get:
      operationId: globalView
      summary: "Mooncake's list of index groups"
      parameters:
        - {name: format, in: query, schema: {type: string, enum: [json]}}
      responses:
        "200":
          description: msgpack unless JSON is requested
          content:
            application/json: {schema: {type: object}}
            application/msgpack: {schema: {type: object}}
        default: {$ref: "#/components/responses/Error"}
  /peers:
    get:
      operationId: listPeers
      summary: "Dynamo's peer list"
      responses:
        "200":
          description: The URLs
          content: {application/json: {schema: {type: array, items: {type: string}}}}
        default: {$ref: "#/components/responses/Error"}
  /register_peer:
    post:
      operationId: registerPeer
      summary: Add a peer
      requestBody:
        required: true
        content: {application/json: {schema: {$ref: "#/components/schemas/Peer"}}}
      responses:
        "201":
          description: Done
          content: {application/json: {schema: {$ref: "#/components/schemas/Done"}}}
        "409": {$ref: "#/components/responses/Error"}
        default: {$ref: "#/components/responses/Error"}
  /deregister_peer:
    post:
      operationId: deregisterPeer
      summary: Remove a peer
      requestBody:
        required: true
        content: {application/json: {schema: {$ref: "#/components/schemas/Peer"}}}
      responses:
        "200":
          description: Done
          content: {application/json: {schema: {$ref: "#/components/schemas/Done"}}}
        "404": {$ref: "#/components/responses/Error"}
        default: {$ref: "#/components/responses/Error"}
  /reopen_logs:
    post:
      operationId: reopenLogs
      summary: Reopen the access log after rotation
      responses:
        "200":
          description: Done
          content: {application/json: {schema: {$ref: "#/components/schemas/Done"}}}
        default: {$ref: "#/components/responses/Error"}
components:
  securitySchemes:
    bearer:
      type: http
      scheme: bearer
      description: Required beyond loopback, and wherever the node has token files. kvcluster token ROLE prints one. security.md lists the role of each route. Refusals are 401 or 403.
  responses:
    Error:
      description: >-
        A malformed (400), oversized (413), mistyped (415) or incomplete (422) body gets plain text.
        Other errors are JSON. A 503 has a Retry-After header.
      content:
        application/json:
          schema: {type: object, required: [error], properties: {error: {type: string}}}
        text/plain: {schema: {type: string}}
  schemas:
    ID:
      description: A worker ID. 7 and "7" are the same worker.
      oneOf: [{type: integer, minimum: 0}, {type: string}]
    Tokens: {type: array, items: {type: integer, minimum: 0, maximum: 4294967295}}
    Hashes: {type: array, items: {type: integer}, description: 64-bit hashes as signed or unsigned integers}
    Blocks: {type: object, additionalProperties: {type: integer}, description: Blocks by tier}
    Done: {type: object, required: [status], properties: {status: {type: string}}}

    # Requests
    Query:
      type: object
      required: [model_name, token_ids]
      properties:
        model_name: {type: string}
        token_ids: {$ref: "#/components/schemas/Tokens"}
        routing_group: {type: string, default: default}
        lora_name: {type: string, nullable: true}
        cache_salt: {type: string, nullable: true}
        multimodal: {type: array, nullable: true, items: {$ref: "#/components/schemas/MultimodalItem"}}
        top_k: {type: integer, minimum: 1, nullable: true, description: Return only the best ranks}
        candidates: {type: array, nullable: true, items: {$ref: "#/components/schemas/ID"}, description: Score only these workers}
        prefixes: {type: boolean, nullable: true, description: Add the prefixes of each rank}
        sources: {type: integer, minimum: 0, nullable: true, description: "Add prefixes, and up to this many ranks to pull from, whatever top_k and candidates are. Compact scores have none."}
    HashQuery:
      type: object
      description: Send either local hashes (block_hashes) or rolling sequence hashes (seq_hashes).
      required: [model_name]
      properties:
        model_name: {type: string}
        routing_group: {type: string, default: default}
        block_hashes: {$ref: "#/components/schemas/Hashes"}
        seq_hashes: {$ref: "#/components/schemas/Hashes"}
        top_k: {type: integer, minimum: 1, nullable: true, description: Return only the best ranks}
        candidates: {type: array, nullable: true, items: {$ref: "#/components/schemas/ID"}, description: Score only these workers}
        prefixes: {type: boolean, nullable: true, description: Add the prefixes of each rank}
        sources: {type: integer, minimum: 0, nullable: true, description: "Add prefixes, and up to this many ranks to pull from, whatever top_k and candidates are. Compact scores have none."}
    ExploreRequest:
      type: object
      description: These fields override those of a request body in prompt.
      required: [prompt]
      properties:
        prompt: {type: string, description: "A list of numbers, a /query or /query_by_hash body, a tokenizer's output, or an engine's request with token IDs"}
        hashes: {type: boolean, description: A list has local block hashes}
        model_name: {type: string, description: "Default: the best match among up to 64 models and routing groups"}
        routing_group: {type: string}
        lora_name: {type: string}
        cache_salt: {type: string}
        explain: {type: boolean, description: "Explain one rank. instance_id and dp_rank select it, and do not limit the scores. Default: the best match"}
        instance_id: {$ref: "#/components/schemas/ID"}
        dp_rank: {type: integer, minimum: 0}
    Exploration:
      type: object
      required: [model_name, routing_group, tokens, scores]
      properties:
        model_name: {type: string}
        routing_group: {type: string}
        searched_groups: {type: integer, description: Present if the node chose the model}
        tokens: {type: integer, description: The length of the prompt}
        ignored_fields: {type: array, items: {type: string}, description: The quoted names of the first fields in the prompt that a query does not have}
        notes: {type: array, items: {type: string}, description: "What else has shaped the response, such as a top_k in the prompt"}
        scores: {$ref: "#/components/schemas/Scores"}
        explanation: {$ref: "#/components/schemas/Explanation"}
        explanation_text: {type: string}
        unexplained:
          type: object
          description: The error with which /explain would have responded
          required: [status, error]
          properties:
            status: {type: integer}
            error: {type: string}
    ExplainRequest:
      type: object
      description: Send either tokens or hashes.
      required: [model_name, instance_id]
      properties:
        model_name: {type: string}
        instance_id: {$ref: "#/components/schemas/ID"}
        routing_group: {type: string, default: default}
        dp_rank: {type: integer, minimum: 0, nullable: true}
        token_ids: {$ref: "#/components/schemas/Tokens"}
        block_hashes: {$ref: "#/components/schemas/Hashes"}
        seq_hashes: {$ref: "#/components/schemas/Hashes"}
        lora_name: {type: string, nullable: true}
        cache_salt: {type: string, nullable: true}
        multimodal: {type: array, nullable: true, items: {$ref: "#/components/schemas/MultimodalItem"}}
    Registration:
      type: object
      required: [instance_id, model_name, block_size, endpoint]
      properties:
        instance_id: {$ref: "#/components/schemas/ID"}
        model_name: {type: string}
        block_size: {type: integer, minimum: 1, description: Tokens per block}
        endpoint: {type: string, example: "tcp://10.0.0.7:5557", description: "The publisher; tcp://*:PORT binds"}
        routing_group: {type: string, default: default}
        dp_rank: {type: integer, minimum: 0, nullable: true}
        replay_endpoint: {type: string, nullable: true}
        topic: {type: string, nullable: true}
        lora_name: {type: string, nullable: true}
        cache_salt: {type: string, nullable: true}
        count_copies: {type: boolean, nullable: true, description: Count repeated stores of a block as separate copies}
        no_full_reports: {type: boolean, nullable: true, description: "No request to this vLLM sets kv_cache_report_mode=full, so duplicate blocks are counted exactly."}
        dynamo_publisher_id: {type: integer, description: "Marks a rank on Dynamo's event plane; set by kvcluster dynamo."}
        dynamo_recovery_path: {type: string, description: "Path of that rank's recovery endpoint at replay_endpoint"}
        serving_url: {type: string, nullable: true, description: Base URL of the engine's OpenAI API}
        pull_address: {type: string, nullable: true, description: "Where peers pull from this vLLM: host:port, host or :port, spelled as in its p2p tier. The defaults are the host of serving_url, and 5710. Each rank adds its number to the port."}
        pool: {allOf: [{$ref: "#/components/schemas/ID"}], nullable: true, description: "The pool that this engine uses, or none."}
        pool_url: {type: string, nullable: true, description: "HTTP address of a Mooncake master, from which its keys are reloaded. Each pool_ field marks the worker as a pool."}
        pool_model: {type: string, nullable: true, description: "The model's name in the pool's keys, with the engine's prefix or tag"}
        pool_parts: {type: integer, minimum: 0, maximum: 1024, nullable: true, description: "Objects that an engine needs to load one block from the pool; 0 = as its keys show"}
        pool_standbys: {type: string, nullable: true, description: "Event endpoints of the pool's other masters, separated by commas."}
        model_path: {type: string, nullable: true, description: "Where the engine has loaded its weights from, which names its objects in a pool."}
        unindexed_reason: {type: string, nullable: true, description: "Why discovery has registered this stand-in for an engine."}
        unset: {type: string, nullable: true, description: "Fields of a registered rank that return to their defaults, separated by commas: pool, pool_model, pool_parts, pool_standbys or pull_address."}
        untracked_groups: {type: boolean, nullable: true, description: "A hit depends on window or Mamba state that the events do not describe, which is the doubt untracked_group."}
        capacity_blocks: {type: integer, nullable: true, description: "The most blocks that the device can hold. More in the index are the doubt over_capacity."}
        maintainers: {type: string, nullable: true, description: "operator: nodes follow the engine at serving_url, and an entry engine:… records its own model name and the operator's choices. Otherwise the routers and nodes that have the worker on their command line, separated by commas."}
    Unregistration:
      type: object
      description: dp_rank applies only together with routing_group.
      required: [instance_id, model_name]
      properties:
        instance_id: {$ref: "#/components/schemas/ID"}
        model_name: {type: string}
        routing_group: {type: string, nullable: true}
        dp_rank: {type: integer, minimum: 0, nullable: true}
    Peer:
      type: object
      required: [url]
      properties:
        url: {type: string}
    MultimodalItem:
      type: object
      description: A placeholder range of the prompt. List items in prompt order, without overlap.
      required: [identifier, offset, length]
      properties:
        identifier: {type: string, description: "The engine's hash of the item"}
        offset: {type: integer, minimum: 0}
        length: {type: integer, minimum: 1}

    # Responses
    Block:
      type: object
      required: [block, tokens_hash, tiers, known, evicted]
      properties:
        block: {type: integer}
        tokens_hash: {type: integer}
        tiers: {type: array, items: {type: string}, description: In which this rank holds it}
        known: {type: boolean, description: "To the index, from any rank"}
        evicted: {type: boolean}
    Cause:
      type: object
      required: [reason, text]
      properties:
        reason: {type: string}
        text: {type: string}
    Change:
      type: object
      required: [id, moves, waiting_for, copies_done, copies, bytes, bytes_per_second]
      properties:
        id: {type: integer}
        moves: {type: array, items: {$ref: "#/components/schemas/Move"}}
        waiting_for: {type: array, items: {type: string}}
        copies_done: {type: integer}
        copies: {type: integer, description: Replicas to resync}
        bytes: {type: integer}
        bytes_per_second: {type: integer}
    Cluster:
      type: object
      required: [id, leader, map_index, lease_held, map_age_ms, members, alive, replicas, striped_partitions, owners_per_query, log_lag, unready_partitions, unowned_partitions, degraded_slots, unreadable_slots, changes, grace_seconds]
      properties:
        id: {type: string}
        leader: {type: string, description: Empty if unknown}
        map_index: {type: integer}
        protocol: {type: integer, description: Node protocol version of the cluster}
        lease_held: {type: boolean}
        map_age_ms: {type: integer}
        members: {type: integer}
        alive: {type: integer}
        replicas: {type: integer}
        event_balance: {type: number, description: "Event bytes of the busiest node divided by its share; absent without events, or if a live node did not report"}
        balance: {type: number, description: Blocks of the fullest node divided by its share; 1 is even}
        striped_partitions: {type: integer}
        owners_per_query: {type: number, description: "Mean over this node's queries"}
        log_lag: {type: integer}
        unready_partitions: {type: integer, description: With too few in-sync replicas}
        unowned_partitions: {type: integer, description: With none}
        degraded_slots: {type: integer}
        unreadable_slots: {type: integer, description: With an out-of-sync replica on this node}
        changes: {type: integer}
        grace_seconds: {type: integer, description: "Delay before a dead node's replicas are rebuilt"}
        strangers: {type: array, items: {type: string}, description: "Foreign nodes that use this cluster's name"}
        stalled: {type: string, description: "This node's lane or event loop that makes no progress"}
        disk: {$ref: "#/components/schemas/Disk"}
        zones:
          type: array
          description: What the loss of each zone would cost now; nothing if it is the only zone
          items:
            type: object
            required: [name, holds_quorum, sole_partitions]
            properties:
              name: {type: string}
              holds_quorum: {type: boolean, description: The live voters elsewhere are no quorum}
              sole_partitions: {type: integer, description: Partitions without an in-sync replica elsewhere}
        machines:
          type: array
          description: What the loss of each machine with several members would cost now
          items:
            type: object
            required: [name, nodes, only, holds_quorum, sole_partitions]
            properties:
              name: {type: string}
              nodes: {type: array, items: {type: string}}
              only: {type: boolean, description: All members run on it}
              holds_quorum: {type: boolean}
              sole_partitions: {type: integer}
        shortfalls:
          type: array
          description: Replicas and streams for which no member has room
          items:
            type: object
            required: [bytes]
            properties:
              without: {type: string, description: The member whose loss would cause it; absent if it exists now}
              bytes: {type: integer}
        cut_links:
          type: array
          description: Live members without a direct link, as reported by this node and those that it reaches
          items:
            type: object
            required: [from, to]
            properties:
              from: {type: string}
              to: {type: string}
              via: {type: string, description: "The node that relays; absent if none does"}
        isolated: {type: string, description: "The cause, if this node is impaired while others are healthy"}
    Disk:
      type: object
      required: [free_bytes, low]
      properties:
        free_bytes: {type: integer}
        low: {type: boolean}
        full: {type: boolean, description: Raft entries cannot be stored}
        stalled: {type: boolean, description: A write of the Raft log makes no progress}
        snapshot_error: {type: string, description: Why the latest index snapshot could not be written}
        damaged_snapshot: {type: string, description: Path of a snapshot that was discarded at a start in the last 10 minutes}
    Doubt:
      type: object
      description: A lasting reason why scores may be wrong. It does not make a response partial.
      required: [reason]
      properties:
        reason: {type: string, description: "See guarantees.md, Doubts. Later releases may add reasons."}
        too_low: {type: boolean}
        too_high: {type: boolean}
        text: {type: string, description: Only in /workers and /explain}
        all: {type: boolean, description: "In a query response: it concerns every worker of the model and routing group"}
        instances: {type: array, items: {type: string}, description: "In a query response: the workers that it concerns, unless all is set"}
        omitted: {type: integer, description: "In a query response: the further workers that it concerns, which top_k has left out"}
    Explanation:
      type: object
      required: [instance_id, dp_rank, model_name, routing_group, block_size, blocks, gpu, cpu, disk, stops, path]
      properties:
        instance_id: {$ref: "#/components/schemas/ID"}
        dp_rank: {type: integer}
        model_name: {type: string}
        routing_group: {type: string}
        block_size: {type: integer}
        tokens: {type: integer, description: Omitted for a prompt given as hashes}
        blocks: {type: integer}
        gpu: {type: integer}
        cpu: {type: integer}
        disk: {type: integer}
        stops: {type: array, items: {$ref: "#/components/schemas/Stop"}}
        path: {type: array, items: {$ref: "#/components/schemas/Block"}}
        partial: {type: boolean}
        missing: {type: array, items: {type: string}}
        stale: {type: boolean}
        map_age_ms: {type: integer}
        doubts: {type: array, items: {$ref: "#/components/schemas/Doubt"}, description: Of this rank}
    Index:
      type: object
      required: [held_blocks, distinct_blocks, chains, frames, faults, bytes, reserved_bytes, translators_bytes, limbo_bytes, lanes]
      properties:
        held_blocks: {$ref: "#/components/schemas/Blocks"}
        distinct_blocks: {type: integer}
        chains: {type: integer}
        frames: {type: integer}
        faults: {type: integer}
        bytes: {type: object, additionalProperties: {type: integer}, description: By purpose}
        reserved_bytes: {type: integer}
        translators_bytes: {type: integer}
        limbo_bytes: {type: integer}
        lanes: {type: array, items: {$ref: "#/components/schemas/Lane"}}
    Process:
      type: object
      required: [cpus]
      properties:
        resident_bytes: {type: integer, description: Includes the index}
        memory_limit_bytes: {type: integer, description: "Of the container or service; absent if there is none"}
        cpus: {type: integer, description: "GOMAXPROCS, as configured"}
        thread_limit: {type: integer, description: "The lower GOMAXPROCS while threads wait for cores; absent if there is none"}
        pinned_cpus: {type: array, items: {type: integer}, description: "The core of each lane; absent if lanes are not pinned"}
        loops: {type: integer, description: The number of ingest loops}
        numa_node: {type: integer, description: "The NUMA node to which --numa-node binds the process; absent if it is not bound"}
        usable_numa_nodes: {type: array, items: {type: integer}, description: The NUMA nodes on which its threads may run}
        placement_fault: {type: string, description: "Why --numa-node does not hold, with the remedy"}
    Lane:
      type: object
      required: [queued, busy_ms, frames]
      properties:
        queued: {type: integer}
        busy_ms: {type: integer, description: Since the node started}
        frames: {type: integer}
    Latency:
      type: object
      required: [count, bounds_seconds, cumulative_counts]
      properties:
        count: {type: integer}
        bounds_seconds: {type: array, items: {type: number}}
        cumulative_counts: {type: array, items: {type: integer}, description: "Requests that took at most bounds_seconds[i]"}
    Replicas:
      type: object
      required: [replicas]
      properties:
        replicas: {type: integer}
    Listener:
      type: object
      required: [endpoint, status]
      properties:
        endpoint: {type: string}
        replay_endpoint: {type: string}
        topic: {type: string}
        lora_name: {type: string}
        cache_salt: {type: string}
        count_copies: {type: boolean}
        no_full_reports: {type: boolean}
        dynamo_publisher_id: {type: integer}
        dynamo_recovery_path: {type: string}
        pool: {$ref: "#/components/schemas/ID"}
        pool_url: {type: string}
        pool_model: {type: string}
        pool_parts: {type: integer}
        pool_standbys: {type: string}
        model_path: {type: string}
        unindexed_reason: {type: string}
        untracked_groups: {type: boolean}
        capacity_blocks: {type: integer}
        maintainers: {type: string}
        pull_address: {type: string}
        serving_url: {type: string, description: "Base URL of the engine's OpenAI-compatible API"}
        status: {type: string, description: "pending, catching_up, active, paused or failed"}
        reader: {type: string, description: The ingest node}
        last_error: {type: string}
        error_kind: {type: string, description: "The cause of a failed or pending stream, if it is `wrong_socket`, `unknown_host`, `open_files` or `index_failed`."}
        clears: {type: integer, description: "Only with `view=routing`, while the device holds no blocks: the events that have cleared the cache, counted by the ingest node"}
        last_event_age_ms: {type: integer}
        sequence: {type: integer, description: The latest batch}
        acknowledged_sequence: {type: integer, description: The latest batch that all owners have applied}
        batches: {type: integer}
        events: {type: integer}
        gaps: {type: integer}
        losses: {type: integer}
        replays: {type: integer}
        lives: {type: integer, description: Incarnations}
        orphan_blocks: {type: integer}
        orphan_bytes: {type: integer}
        block_size_mismatches: {type: integer}
        held: {$ref: "#/components/schemas/Blocks"}
        rejected: {type: object, additionalProperties: {type: integer}, description: Events by reason}
        lag_us: {type: integer}
        lacking_blocks: {type: integer, description: "With recently_shed, an estimate of the dropped blocks that the engine still holds"}
        recently_shed: {type: boolean, description: Blocks were dropped for a memory limit in the last ten minutes}
        degraded: {type: string}
        discovered: {type: boolean}
        type: {type: string, description: "Mooncake for a pool; the engine type in Mooncake's dialect; otherwise prefill or decode, which discovery takes from pod labels"}
        hash_profile:
          type: object
          properties:
            strategy: {type: string}
            algorithm: {type: string}
            python_hash_seed: {type: string}
            index_projection: {type: string}
        warnings: {type: array, items: {type: string}}
        warning_kinds: {type: array, items: {type: string}, description: One per warning}
        notes: {type: array, items: {type: string}, description: Recent events that need no action}
        doubts: {type: array, items: {$ref: "#/components/schemas/Doubt"}, description: Omitted from the routing view}
    Member:
      type: object
      required: [name, address, http, role, phase, reason, alive, since_seconds, boot, zone, weight, version, partitions, ready_partitions, sources]
      properties:
        name: {type: string}
        address: {type: string}
        http: {type: string}
        role: {type: string, description: "leader, voter, follower (a non-voter) or unknown"}
        phase: {type: string, description: "active, leaving, joining, refused, stuck, quarantined or returning"}
        reason: {type: string, description: Explains the last four phases}
        quarantine:
          type: object
          description: Present while the leader limits the work of a member that was slow
          required: [cause, share]
          properties:
            cause: {type: string, description: "cpu, network or disk"}
            share: {type: number, description: The part of its share of the streams that it may have}
        below_share:
          type: object
          description: Present while the member has less than its share of the work, if the leader responds
          required: [cause, reason, streams, passing]
          properties:
            cause: {type: string, description: A code from docs/design/holds.md}
            reason: {type: string}
            streams: {type: integer, description: "Its full share, in streams of average load"}
            passing: {type: boolean, description: The cause is a normal step of rebalancing}
        alive: {type: boolean}
        since_seconds: {type: integer, description: Since alive last changed; 0 if unknown}
        boot: {type: string, description: "Hexadecimal, because JSON numbers lose bits"}
        zone: {type: string}
        machine: {type: string, description: "Its --machine, or the detected ID; absent if unknown"}
        weight: {type: number}
        version: {type: string}
        partitions: {type: integer}
        ready_partitions: {type: integer}
        sources: {type: integer}
        held_blocks: {type: integer, description: "Absent if none, or if the node did not report"}
        max_protocol: {type: integer, description: Highest node protocol version that the member supports; absent if unknown}
        max_ranks: {type: integer, description: The most ranks for which the member has memory; absent if unknown}
        load: {$ref: "#/components/schemas/NodeLoad"}
    NodeLoad:
      type: object
      description: Means over the last 10 s; absent if the node did not report. Utilizations range from 0 to 1.
      required: [event_bytes_per_second, loop, lane, cpu]
      properties:
        event_bytes_per_second: {type: integer, description: "Read from engines, including replays"}
        loop: {type: number, description: Utilization of the busiest event loop}
        lane: {type: number, description: Utilization of the busiest lane}
        cpu: {type: number, description: Utilization of the process's cores or CPU quota}
        cores: {type: number, description: Those cores or that quota}
        queries_per_second: {type: number, description: Admitted; absent if 0}
        refused_queries_per_second: {type: number, description: Refused for lack of CPU; absent if 0}
        card: {type: number, description: Utilization of the host's busiest network card; absent if 0 or unknown}
        card_bits_per_second: {type: integer, description: That card's speed; absent if the system reports none}
        memory_fill: {type: number, description: "Current use of the memory budget or of --memory-limit, whichever is higher. Blocks are dropped above 1."}
        memory_needed_bytes: {type: integer, description: "Of the process, including the garbage collector's headroom"}
        memory_budget_bytes: {type: integer}
        memory_others_bytes: {type: integer, description: "What other processes, tmpfs and the kernel take of the cgroup limit, or of the machine. It lowers the budget."}
        index_limit_bytes: {type: integer, description: "--memory-limit, if memory_fill refers to it"}
        resync_wait_cause: {type: string, description: "What the node's resyncs waited for longest, as in kvcluster_resync_wait_seconds_total; absent if none waited"}
        resync_wait: {type: number, description: Share of the time in which a resync waited for that cause}
        secret_faults: {$ref: "#/components/schemas/SecretFaults"}
    SecretFaults:
      type: object
      description: What is wrong with a process's files of keys, tokens and certificates. Each text names a flag and its file.
      properties:
        invalid: {type: string, maxLength: 1024, description: "The process could not start with the file's present content"}
        expiring: {type: string, maxLength: 1024, description: A certificate is near its end}
        expired: {type: string, maxLength: 1024}
    Move:
      type: object
      required: [partition]
      properties:
        partition: {type: integer}
        to: {type: string}
        drop: {type: string}
        stripes: {type: array, items: {type: integer}, description: Absent if the whole partition moves}
    Owner:
      type: object
      required: [name, alive, ready]
      properties:
        name: {type: string}
        alive: {type: boolean}
        ready: {type: boolean}
        blocks: {type: integer, description: Absent if the node did not report}
        stripes: {type: array, items: {type: integer}, description: That it owns; absent if it owns the whole partition}
    Partition:
      type: object
      required: [partition, owners, blocks, receivers]
      properties:
        partition: {type: integer}
        owners: {type: array, items: {$ref: "#/components/schemas/Owner"}}
        blocks: {type: integer, description: "Held, counted at one replica of each stripe"}
        receivers: {type: array, items: {type: string}, description: Nodes that are resyncing it}
    Problem:
      type: object
      required: [kind, severity, text]
      properties:
        kind: {type: string, description: Stable identifier}
        severity: {type: string, description: critical or warning}
        text: {type: string, description: May contain user-supplied names}
        node: {type: string, description: "The member whose name begins the text, if others can have the same problem"}
    Readiness:
      type: object
      required: [ready]
      properties:
        ready: {type: boolean}
        reason: {type: string, description: Stable identifier for probes}
        waiting_for: {type: string, description: The reason as a sentence}
        unreachable: {type: array, items: {type: string}, description: "Members, with their addresses"}
    Score:
      type: object
      required: [longest_matched, gpu, cpu, disk, dp]
      properties:
        longest_matched: {type: integer, description: "The largest of gpu, cpu and disk"}
        gpu: {type: integer, description: Leading tokens in device memory}
        cpu: {type: integer, description: Extended through host memory}
        disk: {type: integer, description: Extended through disk and external storage}
        dp: {type: object, additionalProperties: {type: integer}, description: Device tokens by rank}
        prefixes: {type: object, additionalProperties: {$ref: "#/components/schemas/Prefixes"}, description: "By rank, on request; may name ranks that are not in dp"}
    Prefixes:
      type: object
      description: Leading tokens that a rank holds, each counted from the first block. Lower tiers count whole chunks, or up to a hybrid model's last checkpoint in host memory.
      required: [full_attention, cpu, disk, external]
      properties:
        full_attention: {type: integer, description: "Full-attention blocks in device memory, regardless of checkpoints"}
        cpu: {type: integer, description: In host memory}
        disk: {type: integer, description: On disk}
        external: {type: integer, description: In external storage}
    Source:
      type: object
      description: A rank from which a vLLM can pull a prefix, if both have a p2p tier and the same weights and adapter files. The index checks none of that, nor health, and equal model paths do not prove equal weights. Ranks without an address of their own are omitted.
      required: [instance_id, rank, remote_host, remote_port, cpu, disk]
      properties:
        instance_id: {type: string}
        rank: {type: integer}
        remote_host: {type: string, description: "For kv_transfer_params.remote_kv_source, as is remote_port"}
        remote_port: {type: integer}
        cpu: {type: integer, description: Leading tokens in host memory alone}
        disk: {type: integer, description: Leading tokens on disk alone}
        model_path: {type: string}
        draining: {type: boolean}
    Scores:
      type: object
      required: [scores, frequencies, instances]
      properties:
        scores: {type: object, additionalProperties: {type: object, additionalProperties: {type: integer}}, description: Device tokens by worker ID and rank}
        frequencies: {type: array, items: {type: integer}, description: Always empty}
        instances: {type: object, additionalProperties: {$ref: "#/components/schemas/Score"}, description: By worker ID; workers without a match are omitted}
        sources: {type: array, items: {$ref: "#/components/schemas/Source"}, description: "On request, by falling cpu and then disk"}
        partial: {type: boolean, description: "Part of the index was unavailable, or a credited worker is behind"}
        missing: {type: array, items: {type: string}, description: "What is unavailable; the last may be \"and 7 more\""}
        stale: {type: boolean, description: "The shard map is unconfirmed or hints from a peer were used, so scores may be too high or too low"}
        map_age_ms: {type: integer, description: 0 = unknown}
        doubts: {type: array, items: {$ref: "#/components/schemas/Doubt"}, description: "The candidates whose scores may be wrong, whether or not they have a score"}
        events_lost:
          type: object
          description: The ranks with the doubt events_lost
          required: [ranks, instances]
          properties:
            ranks: {type: integer}
            instances: {type: array, maxItems: 16, items: {type: string}}
    Shards:
      type: object
      required: [partitions, changes]
      properties:
        partitions: {type: array, items: {$ref: "#/components/schemas/Partition"}}
        changes: {type: array, items: {$ref: "#/components/schemas/Change"}}
    Snapshot:
      type: object
      required: [path, bytes, slots, copies, held_blocks, seconds]
      properties:
        path: {type: string}
        bytes: {type: integer}
        slots: {type: integer}
        copies: {type: integer}
        held_blocks: {type: integer}
        seconds: {type: number}
    Starting:
      type: object
      required: [ready, node, version, waiting_seconds]
      properties:
        ready: {type: boolean}
        reason: {type: string, description: Stable identifier for probes}
        waiting_for: {type: string, description: The reason as a sentence}
        unreachable: {type: array, items: {type: string}, description: "Members, with their addresses"}
        node: {type: string}
        version: {type: string}
        waiting_seconds: {type: integer}
        error: {type: string, description: Set with HTTP 503}
    Status:
      type: object
      required: [ready, node, version, cannot_lose, uptime_seconds, worker_gate, models, listeners, degraded_streams, streams_with_warnings, index, problems, query_latency]
      properties:
        ready: {type: boolean}
        reason: {type: string, description: Stable identifier for probes}
        waiting_for: {type: string, description: The reason as a sentence}
        unreachable: {type: array, items: {type: string}, description: "Members, with their addresses"}
        node: {type: string}
        version: {type: string}
        tls: {type: boolean, description: The node serves HTTPS}
        features: {type: array, items: {type: string}, description: "Request fields that all nodes apply and that older versions ignore: no_full_reports, dynamo_publisher_id, pools (pool, pool_url, pool_model and pool_parts), pool_standbys, model_path, pull_address, over_seconds"}
        cannot_lose: {type: string, description: A node failure that the cluster would not tolerate; empty if there is none}
        refused_workers: {type: string, description: "The entries of this node's --workers that are not registered, and the cause"}
        uptime_seconds: {type: integer}
        worker_gate: {$ref: "#/components/schemas/WorkerGate"}
        models: {type: integer}
        listeners: {type: object, additionalProperties: {type: integer}, description: Ranks by stream state}
        degraded_streams: {type: integer}
        streams_with_warnings: {type: integer}
        index: {$ref: "#/components/schemas/Index"}
        process: {$ref: "#/components/schemas/Process"}
        cluster: {$ref: "#/components/schemas/Cluster"}
        backlogs: {type: array, items: {$ref: "#/components/schemas/Backlog"}, description: Of all nodes}
        problems: {type: array, items: {$ref: "#/components/schemas/Problem"}, description: Most severe first}
        query_latency: {$ref: "#/components/schemas/Latency"}
        routing: {$ref: "#/components/schemas/RoutingSummary"}
        matches: {$ref: "#/components/schemas/Matches"}
        misses: {type: array, items: {$ref: "#/components/schemas/ModelMisses"}, description: The models whose hits have collapsed}
        deployments: {type: array, items: {$ref: "#/components/schemas/Deployment"}, description: "Those of Dynamo, by name"}
        open_access: {$ref: "#/components/schemas/OpenAccess"}
        query_servers_missing: {type: boolean, description: "A deployment's workers are alive, and all query servers that served it have stopped"}
        activity: {type: array, items: {$ref: "#/components/schemas/ActivitySample"}, description: Oldest first}
    OpenAccess:
      type: object
      description: Only from a node of release 1.2, while its cluster still admits callers without a token.
      properties:
        key_optional: {type: boolean, description: This node also accepts members without the key}
        members_without_key: {type: array, items: {type: string}, description: "Members that have not proved this node's key"}
        callers: {type: array, items: {$ref: "#/components/schemas/Caller"}, description: "Those of the last 10 minutes, at any node, that the closed cluster would refuse"}
    Caller:
      type: object
      description: The clients at one address that need a token of one role
      required: [address, role, route]
      properties:
        address: {type: string}
        role: {type: string}
        route: {type: string, description: One that needs this role}
    ActivitySample:
      type: object
      description: Five seconds of this node. A quantile is absent if nothing was measured.
      required: [age_seconds, events_per_second]
      properties:
        age_seconds: {type: integer}
        events_per_second: {type: number}
        lag_p50_seconds: {type: number}
        lag_p99_seconds: {type: number}
        query_p50_seconds: {type: number}
        query_p99_seconds: {type: number}
        match_share: {type: number, description: "Of the status's matches at that time, from 0 to 1"}
    Misses:
      type: object
      required: [models]
      properties:
        models: {type: array, items: {$ref: "#/components/schemas/ModelMisses"}, description: By model and routing group}
        unavailable: {type: string, description: Why the cluster cannot measure this yet}
    ModelMisses:
      type: object
      description: The recent queries of one model and routing group. Shares and rates are parts of prompt_tokens, from 0 to 1.
      required: [model_name, routing_group, window_seconds, queries, prompt_tokens, outcomes, hit_rate, cause, advice]
      properties:
        model_name: {type: string}
        routing_group: {type: string}
        node: {type: string, description: The member that measures the model}
        window_seconds: {type: integer}
        idle_seconds: {type: integer, description: Since the last query}
        queries: {type: integer}
        prompt_tokens: {type: integer}
        history_seconds: {type: integer, description: "How long ago a block may have been used, and still count as seen before"}
        restarted: {type: boolean, description: "The caches are older than the history, as after a failover"}
        outcomes:
          type: object
          description: What the best worker had of the tokens. The shares sum to 1.
          properties:
            device: {type: number}
            host: {type: number}
            disk: {type: number}
            pool: {type: number}
            evicted: {type: number, description: "Held before with the same prefix, and no longer held"}
            changed_prefix: {type: number, description: Queried before with another prefix}
            new: {type: number}
            unknown: {type: number, description: "Not scored or never stored, the history is too short, or several outcomes fit"}
        error: {type: number, description: "Estimates the sampling error of each outcome that is not held, as two standard deviations. The held ones are exact."}
        evicted_after:
          type: object
          description: The time since the last use of the evicted tokens
          properties:
            p50_seconds: {type: number}
            p90_seconds: {type: number}
        diverges_at_token: {type: integer, description: The median position of the first block that differs in a changed prefix}
        block_size: {type: integer}
        change: {type: string, enum: [varying_text, sliding_window, compaction, reordered], description: "How most changed prefixes change, if the queries show it"}
        maybe_changed: {type: number, description: "The new tokens that may have been queried before at another position, which block hashes do not show"}
        sequence_hashes: {type: boolean, description: "Most queries had only such hashes, in which a changed prefix looks new"}
        other_worker: {type: number, description: "Held, but not by the worker that the router chose"}
        other_worker_estimated: {type: boolean, description: No proxy or picker reported other_worker}
        pulled: {type: number, description: "Held by another worker, from which the chosen one pulled them"}
        unscored: {type: number, description: The part of unknown that proxies and pickers routed without scores}
        hit_rate: {type: number, description: "The held share without other_worker, plus hits that only the engines report"}
        maybe_held: {type: number, description: The share by which the hit rates may be too low}
        miss_rise: {type: number, description: "The missed share over its usual one, once it has about doubled"}
        cached_tokens: {type: integer, description: What the model's workers hold together}
        curve:
          type: array
          description: The best possible hit rate by capacity
          items:
            type: object
            properties:
              capacity: {type: number, description: "0.5, 1, 2, 4 or 8 times cached_tokens"}
              hit_rate: {type: number}
        unlimited_hit_rate: {type: number, description: For caches that evict nothing}
        cause: {type: string, enum: [none, capacity, changed_prefix, routing, unscored, no_match, no_reuse, unknown]}
        advice: {type: string, description: "A sentence about the cause, and one about each cause of a similar size"}
        collapsed: {type: boolean, description: "Misses have risen, or the cause takes most possible hits. So /status has a problem"}
    Matches:
      type: object
      description: The recent queries at all nodes; absent without any
      required: [window_seconds, queries, queried_blocks, matched_blocks, queries_since_match]
      properties:
        window_seconds: {type: integer}
        queries: {type: integer, description: "With at least one block"}
        queried_blocks: {type: integer}
        matched_blocks: {type: integer, description: "Those that each query's best rank held, in any tier"}
        queries_since_match: {type: integer, description: "Also from before the window"}
    Traffic:
      type: object
      description: The requests that ended in a period, and the load at its end
      required: [requests, errors, in_flight]
      properties:
        requests: {type: integer}
        errors: {type: integer, description: "Those that an engine failed or refused"}
        in_flight: {type: integer}
        prompt_tokens: {type: integer, description: "Of successful generations"}
        predicted_cached_tokens: {type: integer}
        reported_prompt_tokens: {type: integer, description: "Of the responses that stated their cached tokens"}
        reported_cached_tokens: {type: integer}
        reported_predicted_tokens: {type: integer, description: "Predicted for those responses"}
        best_cached_tokens: {type: integer, description: "Predicted for each request's best rank"}
        first_token_p50_ms: {type: number, description: Of streamed responses}
        first_token_p90_ms: {type: number}
    RoutingSummary:
      type: object
      description: What the proxies and pickers have reported
      required: [window_seconds, routers, total, ranks, ranks_out]
      properties:
        window_seconds: {type: integer, description: "The time that the traffic covers; at most 60"}
        routers: {type: array, items: {$ref: "#/components/schemas/Router"}}
        total: {$ref: "#/components/schemas/Traffic"}
        ranks: {type: integer}
        ranks_out: {type: integer, description: "At one router or more, not counting drained ranks"}
        outages: {type: array, items: {$ref: "#/components/schemas/Outage"}}
        ranks_unindexed: {type: integer, description: "Those with an unindexed_reason"}
        unindexed: {type: array, items: {$ref: "#/components/schemas/RoutedEngine"}, description: "The first few of them"}
        waiting: {type: integer, description: "Requests that the routers hold"}
        saturated: {type: array, items: {$ref: "#/components/schemas/Saturation"}}
    Routing:
      type: object
      description: RoutingSummary with the engines and the history
      required: [window_seconds, routers, total, ranks, ranks_out, engines, history, step_seconds]
      properties:
        window_seconds: {type: integer, description: "The time that the traffic covers; at most 60"}
        routers: {type: array, items: {$ref: "#/components/schemas/Router"}}
        total: {$ref: "#/components/schemas/Traffic"}
        ranks: {type: integer}
        ranks_out: {type: integer, description: "At one router or more, not counting drained ranks"}
        outages: {type: array, items: {$ref: "#/components/schemas/Outage"}}
        ranks_unindexed: {type: integer, description: "Those with an unindexed_reason"}
        unindexed: {type: array, items: {$ref: "#/components/schemas/RoutedEngine"}, description: "The first few of them"}
        waiting: {type: integer, description: "Requests that the routers hold"}
        saturated: {type: array, items: {$ref: "#/components/schemas/Saturation"}}
        engines: {type: array, items: {$ref: "#/components/schemas/RoutedEngine"}, description: "Omits idle ranks that are in service and indexed"}
        queues: {type: array, items: {$ref: "#/components/schemas/Queue"}, description: "The longest mean wait first"}
        history: {type: array, items: {$ref: "#/components/schemas/RoutingSample"}, description: "The last 10 minutes, oldest first"}
        step_seconds: {type: integer}
    Router:
      type: object
      description: A proxy or picker, with its Traffic
      required: [name, kind, routing_group, version, age_ms, ranks, ranks_out]
      properties:
        name: {type: string}
        kind: {type: string, description: "proxy, picker, dynamo, or discover while it has secret faults"}
        routing_group: {type: string}
        version: {type: string}
        age_ms: {type: integer, description: "Of its last report"}
        vanished: {type: boolean, description: "It stopped reporting without a shutdown"}
        ranks: {type: integer}
        ranks_out: {type: integer}
        requests: {type: integer}
        errors: {type: integer, description: "Those that an engine failed or refused"}
        in_flight: {type: integer}
        prompt_tokens: {type: integer, description: "Of successful generations"}
        predicted_cached_tokens: {type: integer}
        reported_prompt_tokens: {type: integer, description: "Of the responses that stated their cached tokens"}
        reported_cached_tokens: {type: integer}
        reported_predicted_tokens: {type: integer, description: "Predicted for those responses"}
        best_cached_tokens: {type: integer, description: "Predicted for each request's best rank"}
        first_token_p50_ms: {type: number, description: Of streamed responses}
        first_token_p90_ms: {type: number}
        clients: {$ref: "#/components/schemas/Clients"}
        secret_faults: {$ref: "#/components/schemas/SecretFaults"}
    Clients:
      type: object
      description: What a router's clients received. A retried request counts once.
      properties:
        requests: {type: integer}
        failed: {type: integer, description: "With 5xx or 429, also inside a stream, or with a broken response"}
        rejected: {type: integer, description: "With another 4xx"}
        routed: {type: integer}
        unscored: {type: integer, description: "Those routed for which the tokenizer or the index failed"}
        routing_micros: {type: integer, description: "The total time to parse, tokenize and score them"}
        last_failure: {type: string, maxLength: 256}
        last_rejection: {type: string, maxLength: 256}
        models_without_workers: {type: string, maxLength: 256}
        route_without_scores: {type: string, maxLength: 256, description: "A route that an engine has recently refused to tokenize"}
        dynamo_fault: {type: string, maxLength: 4096, description: "What keeps a Dynamo query server from giving scores"}
        unannounced_hits: {type: integer, description: "Responses with more cached tokens than a complete score of their prompt"}
        unannounced_tokens: {type: integer, description: "Their excess"}
        history_rewritten: {type: string, maxLength: 256, description: "A model whose chat template has recently changed cached tokens, and at what message"}
    RoutedEngine:
      type: object
      description: One rank, with its Traffic summed over the routers
      required: [instance_id, rank, routing_group]
      properties:
        instance_id: {type: string}
        rank: {type: integer}
        routing_group: {type: string}
        out: {type: string, description: "loading, unreachable, probe, errors, stalled, refusing, stream, draining, prefill-only or decode-only"}
        out_detail: {type: string}
        out_at_routers: {type: integer}
        unindexed: {type: boolean, description: "It is served without scores, because the index cannot take it or read its events"}
        unindexed_reason: {type: string, description: "Why, if a router was given the engine by URL"}
        doubt: {type: string, description: "How its engine contradicts its scores: `asleep`, `adapter_unproved`, `silent_tier`, `pool_unused` or `pulls_fail`"}
        pull_source: {type: boolean, description: "The rank is draining, and a rank in service can pull its conversations"}
        gradual: {type: boolean, description: "The rank is draining, and a router may still send it the turns of its conversations"}
        conversations: {type: integer, description: "Those whose latest turn was on the draining rank, within five minutes. Each router that has seen one counts it."}
        requests: {type: integer}
        errors: {type: integer, description: "Those that an engine failed or refused"}
        in_flight: {type: integer}
        prompt_tokens: {type: integer, description: "Of successful generations"}
        predicted_cached_tokens: {type: integer}
        reported_prompt_tokens: {type: integer, description: "Of the responses that stated their cached tokens"}
        reported_cached_tokens: {type: integer}
        reported_predicted_tokens: {type: integer, description: "Predicted for those responses"}
        best_cached_tokens: {type: integer, description: "Predicted for each request's best rank"}
        first_token_p50_ms: {type: number, description: Of streamed responses}
        first_token_p90_ms: {type: number}
    Outage:
      type: object
      description: The ranks of one routing group that are out of service and not drained
      required: [routing_group, ranks, ranks_out, routers, engines]
      properties:
        routing_group: {type: string}
        ranks: {type: integer}
        ranks_out: {type: integer}
        routers: {type: integer}
        ranks_loading: {type: integer, description: "The part of ranks_out that has not been ready yet"}
        all_out_at_routers: {type: integer, description: "Routers without a rank in service"}
        engines: {type: array, items: {$ref: "#/components/schemas/RoutedEngine"}, description: "At most 8"}
    RoutingSample:
      type: object
      description: The Traffic of all routers in one step
      required: [age_seconds, ranks, ranks_out, busiest_in_flight]
      properties:
        age_seconds: {type: integer, description: "Of the step's end"}
        ranks: {type: integer}
        ranks_out: {type: integer}
        busiest_in_flight: {type: integer, description: "On one rank"}
        requests: {type: integer}
        errors: {type: integer, description: "Those that an engine failed or refused"}
        in_flight: {type: integer}
        prompt_tokens: {type: integer, description: "Of successful generations"}
        predicted_cached_tokens: {type: integer}
        reported_prompt_tokens: {type: integer, description: "Of the responses that stated their cached tokens"}
        reported_cached_tokens: {type: integer}
        reported_predicted_tokens: {type: integer, description: "Predicted for those responses"}
        best_cached_tokens: {type: integer, description: "Predicted for each request's best rank"}
        first_token_p50_ms: {type: number, description: Of streamed responses}
        first_token_p90_ms: {type: number}
    RouterReport:
      type: object
      description: Counts cover the time since the router's previous report. Text limits are in bytes.
      required: [name, number]
      properties:
        name: {type: string, maxLength: 256}
        kind: {type: string, maxLength: 256}
        routing_group: {type: string, maxLength: 4096}
        version: {type: string, maxLength: 256}
        boot: {type: integer, description: "Identifies one run of the router"}
        number: {type: integer, description: "Starts at 1; a report is ignored unless its number is the highest so far"}
        final: {type: boolean, description: "The router is shutting down"}
        standby: {type: boolean, description: "Dynamo's own indexer serves its requests, so they do not depend on query servers"}
        deployments: {type: array, maxItems: 1024, items: {$ref: "#/components/schemas/DeploymentReport"}}
        models: {type: array, maxItems: 2048, items: {$ref: "#/components/schemas/ModelReport"}}
        queues: {type: array, maxItems: 1024, items: {$ref: "#/components/schemas/QueueReport"}}
        ranks: {type: integer}
        ranks_out: {type: integer}
        ranks_drained: {type: integer}
        clients: {$ref: "#/components/schemas/Clients"}
        secret_faults: {$ref: "#/components/schemas/SecretFaults"}
        engines: {type: array, items: {$ref: "#/components/schemas/EngineReport"}, description: "At most 16384"}
        requests: {type: integer}
        errors: {type: integer, description: "Those that an engine failed or refused"}
        in_flight: {type: integer}
        prompt_tokens: {type: integer, description: "Of successful generations"}
        predicted_cached_tokens: {type: integer}
        reported_prompt_tokens: {type: integer, description: "Of the responses that stated their cached tokens"}
        reported_cached_tokens: {type: integer}
        reported_predicted_tokens: {type: integer, description: "Predicted for those responses"}
        best_cached_tokens: {type: integer, description: "Predicted for each request's best rank"}
        first_tokens: {type: array, maxItems: 32, items: {type: integer}, description: "Streamed responses by time to first token; bucket i ends at 4 * 2^(i/2) ms"}
    QueueReport:
      type: object
      properties:
        model_name: {type: string, maxLength: 4096}
        priority: {type: string, maxLength: 256, description: "low, normal or high"}
        tenant: {type: string, maxLength: 256, description: "Never an API key"}
        waiting: {type: integer, description: "Now"}
        oldest_ms: {type: integer, description: "The wait so far of the oldest waiting request"}
        in_flight: {type: integer}
        requests: {type: integer, description: "Those whose wait ended, or that were sent at once"}
        wait_ms: {type: integer, description: "The sum of their waits"}
        longest_ms: {type: integer}
    Queue:
      type: object
      description: QueueReport, summed over the routers and the window
      required: [routing_group, model_name, priority, tenant, waiting, oldest_ms, in_flight, requests, wait_ms, longest_ms, mean_ms]
      properties:
        routing_group: {type: string}
        model_name: {type: string, maxLength: 4096}
        priority: {type: string, maxLength: 256, description: "low, normal or high"}
        tenant: {type: string, maxLength: 256, description: "Never an API key"}
        waiting: {type: integer, description: "Now"}
        oldest_ms: {type: integer, description: "The wait so far of the oldest waiting request"}
        in_flight: {type: integer}
        requests: {type: integer, description: "Those whose wait ended, or that were sent at once"}
        wait_ms: {type: integer, description: "The sum of their waits"}
        longest_ms: {type: integer}
        mean_ms: {type: integer, description: "Includes the oldest waiting request"}
    Saturation:
      type: object
      description: A model whose queues mostly have a mean wait of 5 s or more, not counting those of low priority
      required: [routing_group, model_name, waiting, mean_ms]
      properties:
        routing_group: {type: string}
        model_name: {type: string}
        waiting: {type: integer, description: "In the slow queues"}
        mean_ms: {type: integer, description: "Of the slow queues"}
    ModelReport:
      type: object
      required: [model_name]
      properties:
        model_name: {type: string, maxLength: 4096}
        prompt_tokens: {type: integer, description: "Of successful generations"}
        other_worker_tokens: {type: integer, description: "Held by the best rank, and not by the chosen one"}
        pulled_tokens: {type: integer, description: "Pulled by the chosen rank from another one"}
        unscored_tokens: {type: integer, description: "Of the requests that were routed without scores"}
        reported_prompt_tokens: {type: integer, description: "Of the responses that state their cached tokens"}
        unpredicted_tokens: {type: integer, description: "Their hits beyond the best score"}
    Deployment:
      type: object
      description: A Dynamo namespace with its rollouts
      required: [name, served_by, query_servers]
      properties:
        name: {type: string, maxLength: 256, description: "Its namespace"}
        choice: {type: string, maxLength: 256, description: "Of the last switch: kvcluster or dynamo"}
        served_by: {type: string, maxLength: 256, description: "kvcluster, dynamo, both, none or unknown"}
        fallback: {type: string, maxLength: 256, description: "alive, broken, unverified or none"}
        fallback_fault: {type: string, maxLength: 4096}
        failure: {type: string, maxLength: 4096, description: "Why some or all of its requests fail, with the remedy"}
        unverified: {type: string, maxLength: 4096, description: "An indexer that gets queries and cannot be tested, with the remedy"}
        unconfirmed: {type: string, maxLength: 4096, description: "A query server that has served no frontend since it was announced, or is locked out, with the remedy"}
        query_servers: {type: array, items: {$ref: "#/components/schemas/QueryServer"}, description: "Those that are reporting"}
    QueryServer:
      type: object
      required: [name]
      properties:
        name: {type: string}
        role: {type: string, maxLength: 256, description: "serving, standby, shadow or waiting"}
        started_as_shadow: {type: boolean}
        last_served_age_ms: {type: integer, minimum: 0, description: "The time since it last served one of the deployment's frontends, as of its latest report. Absent if it has served none."}
    DeploymentReport:
      type: object
      description: A deployment in which a query server has found workers
      required: [name]
      properties:
        name: {type: string, maxLength: 256, description: "Its namespace"}
        choice: {type: string, maxLength: 256, description: "Of the last switch: kvcluster or dynamo"}
        served_by: {type: string, maxLength: 256, description: "kvcluster, dynamo, both, none or unknown"}
        fallback: {type: string, maxLength: 256, description: "alive, broken, unverified or none"}
        fallback_fault: {type: string, maxLength: 4096}
        failure: {type: string, maxLength: 4096, description: "Why some or all of its requests fail, with the remedy"}
        unverified: {type: string, maxLength: 4096, description: "An indexer that gets queries and cannot be tested, with the remedy"}
        unconfirmed: {type: string, maxLength: 4096, description: "A query server that has served no frontend since it was announced, or is locked out, with the remedy"}
        role: {type: string, maxLength: 256, description: "serving, standby, shadow or waiting"}
        started_as_shadow: {type: boolean}
        last_served_age_ms: {type: integer, minimum: 0, description: "The time since it last served one of the deployment's frontends, as of its latest report. Absent if it has served none."}
        dependent: {type: boolean, description: "Its requests fail unless a query server runs"}
    EngineReport:
      type: object
      description: A rank that had traffic, has load, is out of service or is unindexed
      required: [instance_id]
      properties:
        instance_id: {type: string, maxLength: 4096}
        rank: {type: integer}
        out: {type: string, maxLength: 256}
        out_detail: {type: string, maxLength: 256}
        unindexed: {type: boolean}
        unindexed_reason: {type: string, maxLength: 1024}
        doubt: {type: string}
        pull_source: {type: boolean}
        gradual: {type: boolean}
        conversations: {type: integer}
        requests: {type: integer}
        errors: {type: integer, description: "Those that an engine failed or refused"}
        in_flight: {type: integer}
        prompt_tokens: {type: integer, description: "Of successful generations"}
        predicted_cached_tokens: {type: integer}
        reported_prompt_tokens: {type: integer, description: "Of the responses that stated their cached tokens"}
        reported_cached_tokens: {type: integer}
        reported_predicted_tokens: {type: integer, description: "Predicted for those responses"}
        best_cached_tokens: {type: integer, description: "Predicted for each request's best rank"}
        first_tokens: {type: array, maxItems: 32, items: {type: integer}, description: "Streamed responses by time to first token; bucket i ends at 4 * 2^(i/2) ms"}
    Backlog:
      type: object
      description: Engine events that a node has not applied within the staleness bound
      required: [node, age_ms]
      properties:
        node: {type: string}
        age_ms: {type: integer, description: Upper bound for the oldest event}
        replicas: {type: boolean, description: The events come from other ingest nodes}
        streams: {type: integer, description: Late streams of one model and routing group; absent if any stream may be late}
        instance_id: {type: string, description: The worker that is furthest behind}
        cause: {type: string, enum: [cpu, network, engine], description: The likely bottleneck}
        paused: {type: integer, description: "Streams that the node does not read, so that its others stay current"}
    Stop:
      type: object
      required: [count, block, reason, causes]
      properties:
        count: {type: string, description: "\"device\" or \"all tiers\""}
        block: {type: integer}
        reason: {type: string, description: Of the first cause}
        causes: {type: array, items: {$ref: "#/components/schemas/Cause"}, description: Most certain first}
    WorkerChanges:
      type: object
      required: [digests, workers]
      properties:
        digests: {type: string, description: "Base64 of 256 digests of four bytes. A worker's bucket is the CRC-32 of its ID, modulo 256."}
        workers: {type: array, description: "They replace all workers of the buckets whose digests differ from the request's.", items: {$ref: "#/components/schemas/Worker"}}
    Worker:
      type: object
      required: [instance_id, source, status, model_name, routing_group, block_size, endpoints, listeners]
      properties:
        instance_id: {$ref: "#/components/schemas/ID"}
        source: {type: string}
        status: {type: string}
        model_name: {type: string}
        routing_group: {type: string}
        block_size: {type: integer}
        endpoints: {type: object, additionalProperties: {type: string}}
        listeners: {type: object, additionalProperties: {$ref: "#/components/schemas/Listener"}}
        draining: {type: boolean, description: Routers should send the worker no new requests. Its blocks and streams are kept.}
        drained_by: {type: array, items: {$ref: "#/components/schemas/Drainer"}}
        drain_period: {$ref: "#/components/schemas/DrainPeriod"}
        metrics_id: {type: string, description: "Replaces an instance_id that names an address in the metrics of a caller without a token, and in routers' headers for remote clients"}
        prefix_step:
          type: integer
          description: >-
            Only with view=routing. If the worker holds a prompt, the scores and prefixes of the prompt's beginning fall short of
            that by at most this many tokens. Absent if they may show nothing, as for a hybrid model with a lower tier.
    Drainer: {type: string, enum: [operator, discovery], default: operator}
    DrainRequest:
      type: object
      required: [instance_id]
      properties:
        instance_id: {$ref: "#/components/schemas/ID"}
        by: {$ref: "#/components/schemas/Drainer"}
        over_seconds: {type: integer, minimum: 0, maximum: 4294967295, nullable: true, description: "Makes an operator's drain gradual. It can shorten a drain that has begun, but not extend it."}
    DrainPeriod:
      type: object
      description: The time over which routers move the conversations of a drained worker. New ones avoid it from the start.
      required: [start_unix_ms, end_unix_ms]
      properties:
        start_unix_ms: {type: integer}
        end_unix_ms: {type: integer}
    Drain:
      type: object
      required: [instance_id, draining]
      properties:
        instance_id: {$ref: "#/components/schemas/ID"}
        draining: {type: boolean}
        drained_by: {type: array, items: {$ref: "#/components/schemas/Drainer"}}
        drain_period: {$ref: "#/components/schemas/DrainPeriod"}
    WorkerGate:
      type: object
      required: [min_initial_workers, workers]
      properties:
        min_initial_workers: {type: integer}
        workers: {type: integer}
