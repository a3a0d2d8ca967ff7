# Three nodes without TLS and authentication, for one machine: docker compose -f packaging/compose.yaml up
# Clients on the host connect to localhost:19092, and other containers to node-1:9094.

x-node: &node
  build: {context: .., dockerfile: packaging/Dockerfile}
  # A node transfers leadership of its partitions before it stops.
  stop_grace_period: 1m

x-settings: &settings
  CLUSTER_ID: c3RyYW5kbGluZS1ub2Rlcw
  KAFKA_PROCESS_ROLES: broker,controller
  KAFKA_CONTROLLER_QUORUM_VOTERS: 1@node-1:9093,2@node-2:9093,3@node-3:9093
  KAFKA_LISTENERS: HOST://:9092,CONTROLLER://:9093,INTERNAL://:9094
  KAFKA_LISTENER_SECURITY_PROTOCOL_MAP: HOST:PLAINTEXT,CONTROLLER:PLAINTEXT,INTERNAL:PLAINTEXT
  KAFKA_CONTROLLER_LISTENER_NAMES: CONTROLLER
  KAFKA_INTER_BROKER_LISTENER_NAME: INTERNAL

services:
  node-1:
    <<: *node
    ports: ["127.0.0.1:19092:9092"]
    volumes: ["data-1:/var/lib/kafka/data"]
    environment:
      <<: *settings
      KAFKA_NODE_ID: 1
      KAFKA_ADVERTISED_LISTENERS: INTERNAL://node-1:9094,HOST://localhost:19092
  node-2:
    <<: *node
    ports: ["127.0.0.1:29092:9092"]
    volumes: ["data-2:/var/lib/kafka/data"]
    environment:
      <<: *settings
      KAFKA_NODE_ID: 2
      KAFKA_ADVERTISED_LISTENERS: INTERNAL://node-2:9094,HOST://localhost:29092
  node-3:
    <<: *node
    ports: ["127.0.0.1:39092:9092"]
    volumes: ["data-3:/var/lib/kafka/data"]
    environment:
      <<: *settings
      KAFKA_NODE_ID: 3
      KAFKA_ADVERTISED_LISTENERS: INTERNAL://node-3:9094,HOST://localhost:39092

volumes:
  data-1:
  data-2:
  data-3:
