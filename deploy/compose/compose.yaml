# Three servers on one machine, for development. See docs/operations/deployment.md.
#
#   MOIM_PASSWORD=… docker compose -f deploy/compose/compose.yaml up --build --wait
name: moim

x-container: &container
  image: moim:0.8.0
  # Only the first service builds the image.
  pull_policy: never
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges=true"]

x-server: &server
  <<: *container
  depends_on:
    secret: {condition: service_completed_successfully}
  environment:
    MOIM_PASSWORD: ${MOIM_PASSWORD:?choose a password and export it as MOIM_PASSWORD}
    MOIM_NODE_PEER_SECRET_FILE: /secret/peer-secret
    MOIM_NODE_DISCONNECT_WHEN_CUT_OFF_MS: 3s
    MOIM_NODE_FOUND: moim-1:8379,moim-2:8379,moim-3:8379
  # The image from `make dist` has no health check, and `up --wait` needs one.
  healthcheck: {test: [CMD, moim, ready], interval: 10s, start_period: 1m}
  # A server that has left the cluster exits with 0, and Docker does not restart it.
  restart: on-failure
  stop_grace_period: 30s
  mem_limit: 1g

services:
  # Generates the secret between the servers at the first start, and exits.
  secret:
    <<: *container
    build: ../..
    command: [secret, /data/peer-secret]
    volumes: ["secret:/data"]
    healthcheck: {disable: true}
  moim-1:
    <<: *server
    command: [server, --advertise, moim-1]
    volumes: ["moim-1:/data", "secret:/secret:ro"]
    ports: ["127.0.0.1:6379:6379", "127.0.0.1:7379:7379"]
  moim-2:
    <<: *server
    command: [server, --advertise, moim-2]
    volumes: ["moim-2:/data", "secret:/secret:ro"]
    ports: ["127.0.0.1:6380:6379", "127.0.0.1:7380:7379"]
  moim-3:
    <<: *server
    command: [server, --advertise, moim-3]
    volumes: ["moim-3:/data", "secret:/secret:ro"]
    ports: ["127.0.0.1:6381:6379", "127.0.0.1:7381:7379"]

volumes:
  secret:
  moim-1:
  moim-2:
  moim-3:
