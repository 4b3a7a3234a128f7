# Three replicas on one machine.
#
#   cargo run --release -p evermint -- keygen --out deploy/kek
#   docker compose -f deploy/compose.yaml up --build
#   (umask 077; docker compose -f deploy/compose.yaml exec -T replica-1 cat /run/key/admin-token > admin-token)
#   evermint context set compose --admin-token-file admin-token \
#       --gateway http://127.0.0.1:7443,http://127.0.0.1:7453,http://127.0.0.1:7463
#   evermint --context compose cluster status
#
# The replicas listen on loopback only, in plain text (EVERMINT_INSECURE_LOOPBACK). For several
# machines, see docs/guides/run-a-cluster.md.

x-replica: &replica
  image: evermint
  pull_policy: never
  restart: unless-stopped
  stop_grace_period: 190s
  network_mode: host
  depends_on:
    key: { condition: service_completed_successfully }
  healthcheck:
    test: ["CMD", "evermint", "health"]
    interval: 10s
    timeout: 5s
    start_period: 30s

x-environment: &environment
  EVERMINT_PEERS: "127.0.0.1:7444,127.0.0.1:7454,127.0.0.1:7464"
  EVERMINT_BOOTSTRAP_EXPECT: "3"
  EVERMINT_KEK_FILE: /run/key/kek
  EVERMINT_ADMIN_TOKEN_FILE: /run/key/admin-token
  EVERMINT_INSECURE_LOOPBACK: "true"
  EVERMINT_BACKUP_DIRECTORY: /var/backups/evermint

services:
  # Compose mounts a secret with the owner and the mode of its file, so the replicas' user needs a copy.
  # This service also creates the admin token, and builds the image for all others.
  key:
    image: evermint
    build:
      context: ..
      dockerfile: deploy/Dockerfile
    user: root
    entrypoint: ["env"]
    healthcheck: { disable: true }
    network_mode: none
    command:
      - sh
      - -ec
      - |
        install --owner=10001 --mode=0400 /run/secrets/kek /run/key/kek
        [ -s /run/key/admin-token ] || evermint keygen --out /run/key/admin-token >/dev/null 2>&1
        chown 10001 /run/key/admin-token
    secrets: [kek]
    volumes: ["key:/run/key"]
  replica-1:
    <<: *replica
    command: ["serve"]
    environment:
      <<: *environment
      EVERMINT_API_LISTEN: "127.0.0.1:7443"
      EVERMINT_PEER_LISTEN: "127.0.0.1:7444"
      EVERMINT_ADMIN_LISTEN: "127.0.0.1:7445"
      EVERMINT_GATEWAY: "http://127.0.0.1:7443"
    volumes: ["replica-1:/var/lib/evermint", "key:/run/key:ro", "backups:/var/backups/evermint"]
  replica-2:
    <<: *replica
    command: ["serve"]
    environment:
      <<: *environment
      EVERMINT_API_LISTEN: "127.0.0.1:7453"
      EVERMINT_PEER_LISTEN: "127.0.0.1:7454"
      EVERMINT_ADMIN_LISTEN: "127.0.0.1:7455"
      EVERMINT_GATEWAY: "http://127.0.0.1:7453"
    volumes: ["replica-2:/var/lib/evermint", "key:/run/key:ro", "backups:/var/backups/evermint"]
  replica-3:
    <<: *replica
    command: ["serve"]
    environment:
      <<: *environment
      EVERMINT_API_LISTEN: "127.0.0.1:7463"
      EVERMINT_PEER_LISTEN: "127.0.0.1:7464"
      EVERMINT_ADMIN_LISTEN: "127.0.0.1:7465"
      EVERMINT_GATEWAY: "http://127.0.0.1:7463"
    volumes: ["replica-3:/var/lib/evermint", "key:/run/key:ro", "backups:/var/backups/evermint"]

volumes:
  backups:
  key:
  replica-1:
  replica-2:
  replica-3:

secrets:
  kek:
    file: ./kek
