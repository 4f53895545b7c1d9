# Three nodes, eight mock workers that feed them, and Prometheus, on one machine:
#
#	install -d -m 0700 deploy/secrets && openssl rand -hex 32 | install -m 0444 /dev/stdin deploy/secrets/kvcluster.key
#	docker compose -f deploy/compose.yaml up --build --detach
#	token=$(docker compose -f deploy/compose.yaml exec -T n1 kvcluster token query)
#	curl -s -H "Authorization: Bearer $token" localhost:8090/status    # or 8091, 8092: every node answers for all
#
# Nodes have fixed addresses, so all share one seed list. A node that loses its volume then
# rejoins instead of bootstrapping a second cluster.
name: kvcluster

x-node: &node
  image: kvcluster
  restart: unless-stopped
  stop_grace_period: 645s
  secrets: [kvcluster_key]
  environment: &node-environment
    KVCLUSTER_LISTEN: 0.0.0.0:8090
    KVCLUSTER_DATA: /var/lib/kvcluster
    KVCLUSTER_CLUSTER: compose
    KVCLUSTER_SEEDS: 10.77.0.11,10.77.0.12,10.77.0.13
    KVCLUSTER_KEY_FILE: /run/secrets/kvcluster_key
    KVCLUSTER_LOG_JSON: "true"
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  # This is the node's memory budget.
  mem_limit: 3g

services:
  n1:
    <<: *node
    build:
      context: ..
      dockerfile: deploy/Dockerfile
    command: [serve, --name, n1, --host, 10.77.0.11, --zone, a]
    volumes: ["n1:/var/lib/kvcluster"]
    ports: ["127.0.0.1:8090:8090"]
    networks: {kv: {ipv4_address: 10.77.0.11}}

  n2:
    <<: *node
    command: [serve, --name, n2, --host, 10.77.0.12, --zone, b]
    volumes: ["n2:/var/lib/kvcluster"]
    ports: ["127.0.0.1:8091:8090"]
    networks: {kv: {ipv4_address: 10.77.0.12}}

  n3:
    <<: *node
    command: [serve, --name, n3, --host, 10.77.0.13, --zone, c]
    volumes: ["n3:/var/lib/kvcluster"]
    ports: ["127.0.0.1:8092:8090"]
    networks: {kv: {ipv4_address: 10.77.0.13}}

  # Derives the workers' token and exits, so that they never see the key.
  token:
    image: kvcluster
    command: [token, register, --output, /var/lib/kvcluster/token]
    secrets: [kvcluster_key]
    environment: {KVCLUSTER_KEY_FILE: /run/secrets/kvcluster_key}
    # At this path a new volume belongs to the image's user.
    volumes: ["token:/var/lib/kvcluster"]
    healthcheck: {disable: true}
    network_mode: none
    read_only: true
    cap_drop: [ALL]
    security_opt: ["no-new-privileges:true"]

  workers:
    image: kvcluster
    restart: unless-stopped
    command: [mock, --workers, "8", --bind-host, 10.77.0.21, --base-port, "5557", --register, "http://10.77.0.11:8090",
              --model, mock, --repeat, "-1", --stay, --quiet, --token-file, /var/lib/kvcluster/token]
    volumes: ["token:/var/lib/kvcluster:ro"]
    # The image's health check needs a node, and this container runs none.
    healthcheck: {disable: true}
    depends_on:
      n1: {condition: service_healthy}
      n2: {condition: service_healthy}
      n3: {condition: service_healthy}
      token: {condition: service_completed_successfully}
    read_only: true
    cap_drop: [ALL]
    security_opt: ["no-new-privileges:true"]
    mem_limit: 1g
    networks: {kv: {ipv4_address: 10.77.0.21}}

  prometheus:
    image: prom/prometheus:v3.5.0
    restart: unless-stopped
    command: [--config.file=/etc/prometheus/prometheus.yml, --storage.tsdb.path=/prometheus, --storage.tsdb.retention.time=2d]
    volumes:
      - ./prometheus.yml:/etc/prometheus/prometheus.yml:ro
      - ./alerts.yml:/etc/prometheus/alerts.yml:ro
      - prometheus:/prometheus
    ports: ["127.0.0.1:9090:9090"]
    mem_limit: 1g
    networks: {kv: {}}

networks:
  kv:
    ipam: {config: [{subnet: 10.77.0.0/24}]}

volumes: {n1: {}, n2: {}, n3: {}, token: {}, prometheus: {}}

secrets:
  kvcluster_key:
    # Compose mounts the file with its owner and mode, so the directory has to keep other users out.
    file: ./secrets/kvcluster.key
