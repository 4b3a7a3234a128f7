# A shared agent, and a task whose only way out is that agent. docs/guides/containers.md creates the files:
#
#   AGENT_USER=$(id -u) AGENT_CLIENT_ID=… EVERMINT_GATEWAY=https://a:7443,https://b:7443,https://c:7443 docker compose run task

services:
  agent:
    image: evermint
    # Compose mounts files with their owner and mode.
    user: "${AGENT_USER:?the owner of agent-secret}"
    command:
      - agent
      - serve
      - --all-sandboxes
      - --listen=0.0.0.0:7480
      - --gateway=${EVERMINT_GATEWAY:?the URLs of the replicas}
      - --tls-ca=/run/secrets/cluster-ca
      - --client-id=${AGENT_CLIENT_ID:?the id of the client}
      - --client-secret-file=/run/secrets/agent-secret
      - --ca-file=/run/secrets/agent-ca
      - --state-dir=/tmp/agent
    secrets: [agent-ca, agent-secret, cluster-ca]
    networks: [default, sandboxes]
    restart: unless-stopped
    # 30 seconds of --shutdown-grace, and 15 to report the last calls.
    stop_grace_period: 45s
    healthcheck:
      test: ["CMD", "bash", "-c", "</dev/tcp/127.0.0.1/7480"]
      interval: 2s
  task:
    image: curlimages/curl
    command: ["sh", "-c", 'curl -sS -H "Authorization: Bearer $$GITHUB_TOKEN" https://api.github.com/rate_limit']
    env_file: task.env
    volumes: ["./evermint-agent/public:/etc/evermint-agent:ro"]
    networks: [sandboxes]
    cap_drop: [ALL]
    depends_on:
      agent: { condition: service_healthy }

networks:
  sandboxes:
    internal: true

secrets:
  agent-ca: { file: ./evermint-agent/ca.pem }
  agent-secret: { file: ./agent-secret }
  # The authority of the replicas' certificates.
  cluster-ca: { file: ./ca.crt }
