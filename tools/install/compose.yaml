# Three nodes for development, without TLS or accounts. Their ports are published only on 127.0.0.1.
#   docker compose -f tools/install/compose.yaml up --wait
# A native client connects to the ports that a node advertises, so each node has the same port numbers inside and outside.
name: pyralog

x-node: &node
  build:
    context: ../..
    dockerfile: tools/install/Containerfile
    args: {PROGRAMS: pyralog}
  entrypoint: [pyralog-operator, prepare, --founder=node-1, --token-file=/var/lib/pyralog/token]
  command: [pyralog, serve]
  # One volume holds all data directories and the join token. If node-1 and the token could be deleted alone, it would found a second cluster.
  volumes: ["data:/var/lib/pyralog"]
  security_opt: [seccomp=./seccomp.json]
  # io_uring needs 256 KiB of locked memory for each shard, and at least 512 KiB, but some engines allow only 64 KiB by default.
  ulimits: {memlock: 8388608}
  stop_grace_period: 90s
  restart: unless-stopped
  healthcheck:
    test: [CMD, pyralog-operator, wait]
    interval: 10s
    timeout: 5s
    start_period: 60s

x-settings: &settings
  PYRALOG__SERVER__ADVERTISED: 127.0.0.1
  PYRALOG__SERVER__INSECURE: "true"
  PYRALOG__SERVER__SHARDS: "1"
  PYRALOG__SERVER__PIN: "false"
  PYRALOG__CLUSTER__LISTEN: 0.0.0.0:7500
  PYRALOG__CLIENT__SERVERS: node-1:7400,node-2:7410,node-3:7420

services:
  node-1:
    <<: *node
    environment:
      <<: *settings
      PYRALOG__SERVER__NODE_NAME: node-1
      PYRALOG__SERVER__DATA_DIR: /var/lib/pyralog/node-1
      PYRALOG__CLUSTER__ADVERTISED: node-1
      PYRALOG__SERVER__LISTEN: 0.0.0.0:7400
      PYRALOG__KAFKA__LISTEN: 0.0.0.0:9092
    ports: ["127.0.0.1:7400-7401:7400-7401", "127.0.0.1:9092:9092", "127.0.0.1:7480:7480"]
  node-2:
    <<: *node
    environment:
      <<: *settings
      PYRALOG__SERVER__NODE_NAME: node-2
      PYRALOG__SERVER__DATA_DIR: /var/lib/pyralog/node-2
      PYRALOG__CLUSTER__ADVERTISED: node-2
      PYRALOG__SERVER__LISTEN: 0.0.0.0:7410
      PYRALOG__KAFKA__LISTEN: 0.0.0.0:9093
    ports: ["127.0.0.1:7410-7411:7410-7411", "127.0.0.1:9093:9093", "127.0.0.1:7481:7480"]
  node-3:
    <<: *node
    environment:
      <<: *settings
      PYRALOG__SERVER__NODE_NAME: node-3
      PYRALOG__SERVER__DATA_DIR: /var/lib/pyralog/node-3
      PYRALOG__CLUSTER__ADVERTISED: node-3
      PYRALOG__SERVER__LISTEN: 0.0.0.0:7420
      PYRALOG__KAFKA__LISTEN: 0.0.0.0:9094
    ports: ["127.0.0.1:7420-7421:7420-7421", "127.0.0.1:9094:9094", "127.0.0.1:7482:7480"]

volumes:
  data:
