# Three nodes on one machine. See docs/operating/kubernetes.md.
#     deploy/new-secrets deploy && docker compose -f deploy/compose.yaml up --build --wait
name: rumormill

x-node: &node
  build:
    context: ..
    dockerfile: deploy/Containerfile
  environment:
    RUMORMILL_JOIN: n1,n2,n3
    RUMORMILL_HTTP: 0.0.0.0:7118
    RUMORMILL_REDIS: 0.0.0.0:6379
    RUMORMILL_SECRET_FILE: /run/secrets/secret
    RUMORMILL_TOKENS_FILE: /run/secrets/tokens
    RUMORMILL_MAX_MEMORY: 256MiB
    RUMORMILL_HAND_OVER_SECONDS: "20"
  secrets: [secret, tokens]
  # Resident memory can reach 1.25 times RUMORMILL_MAX_MEMORY, plus 32 MiB.
  mem_limit: 448m
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  healthcheck:
    test: [CMD, rumormill-net, ctl, ready]
    interval: 5s
    start_period: 1m
  restart: unless-stopped
  # Longer than the hand-over.
  stop_grace_period: 30s

# A node's name is its host name.
services:
  n1:
    <<: *node
    hostname: n1
    ports: ["127.0.0.1:7118:7118", "127.0.0.1:6379:6379"]
    volumes: ["n1:/data"]
  n2:
    <<: *node
    hostname: n2
    ports: ["127.0.0.1:7128:7118", "127.0.0.1:6389:6379"]
    volumes: ["n2:/data"]
  n3:
    <<: *node
    hostname: n3
    ports: ["127.0.0.1:7138:7118", "127.0.0.1:6399:6379"]
    volumes: ["n3:/data"]

volumes:
  n1:
  n2:
  n3:

secrets:
  secret:
    file: secrets/secret
  tokens:
    file: secrets/tokens
