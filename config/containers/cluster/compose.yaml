# Three nodes on one machine. config/guides/containers.md has the steps.
name: varve-cluster

x-node: &node
  image: varve
  restart: unless-stopped
  stop_grace_period: 30s
  secrets: [varve]
  healthcheck:
    test: [CMD, varve, health]
    interval: 10s
    start_period: 1m

x-settings: &settings
  VARVE_SECRET_FILE: /run/secrets/varve
  VARVE_CLUSTER: varve
  VARVE_CLUSTER_JOIN: a,b,c

# Only the nodes need etcd's ports, 7170 and 7270, so those are not published.
services:
  a:
    <<: *node
    environment:
      <<: *settings
      VARVE_NODE_NAME: a
      VARVE_PEER_URL: https://a:7070
    volumes: ["a-data:/data", "a-backups:/backups"]
    ports: ["127.0.0.1:7071:7070"]

  b:
    <<: *node
    environment:
      <<: *settings
      VARVE_NODE_NAME: b
      VARVE_PEER_URL: https://b:7070
    volumes: ["b-data:/data", "b-backups:/backups"]
    ports: ["127.0.0.1:7072:7070"]

  c:
    <<: *node
    environment:
      <<: *settings
      VARVE_NODE_NAME: c
      VARVE_PEER_URL: https://c:7070
    volumes: ["c-data:/data", "c-backups:/backups"]
    ports: ["127.0.0.1:7073:7070"]

secrets:
  varve:
    file: ./secrets/varve

volumes:
  a-data:
  a-backups:
  b-data:
  b-backups:
  c-data:
  c-backups:
