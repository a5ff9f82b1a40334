# One server, with TLS and tokens. config/guides/containers.md has the steps.
name: varve

services:
  varve:
    image: varve
    restart: unless-stopped
    stop_grace_period: 30s
    environment:
      VARVE_SECRET_FILE: /run/secrets/varve
      # Each name by which clients reach the server, besides localhost. The certificate lists them.
      VARVE_SERVER_NAMES: varve
    secrets: [varve]
    volumes: ["data:/data", "backups:/backups"]
    ports: ["127.0.0.1:7070:7070"]
    healthcheck:
      test: [CMD, varve, health]
      interval: 10s
      start_period: 1m

secrets:
  varve:
    file: ./secrets/varve

volumes:
  data:
  backups:
