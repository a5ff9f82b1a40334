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

  # Copies the store to a bucket, continuously. It starts only if you name it.
  backup:
    image: varve
    profiles: [backup]
    restart: unless-stopped
    # A --keep in BACKUP_OPTIONS replaces this one, because the last value counts.
    entrypoint: [sh, -c, 'exec varve backup to "$$BACKUP_TO" --keep 14d $$BACKUP_OPTIONS']
    env_file: [secrets/backup.env]
    environment:
      VARVE_URL: https://varve:7070
      VARVE_CACERT: /run/secrets/ca
    secrets: [ca]
    # The key, and other files that backup.env names.
    volumes: ["./secrets/backup:/run/secrets/backup:ro"]
    # The image's check is that of a server.
    healthcheck: {disable: true}

  # For `docker compose run`: restores the bucket to a temporary store, and checks every byte.
  drill:
    image: varve
    profiles: [tool]
    entrypoint: [sh, -c, 'exec varve-tool drill "$$BACKUP_TO" --max-age 2d $$DRILL_OPTIONS']
    env_file: [{path: secrets/backup.env, required: false}]
    volumes: ["./secrets/backup:/run/secrets/backup:ro"]

  # For `docker compose run`: varve-tool, with the server's volumes and the bucket's access keys.
  tool:
    image: varve
    profiles: [tool]
    entrypoint: [varve-tool]
    env_file: [{path: secrets/backup.env, required: false}]
    volumes: ["data:/data", "backups:/backups", "./secrets/backup:/run/secrets/backup:ro"]

secrets:
  varve:
    file: ./secrets/varve
  ca:
    file: ./ca.pem

volumes:
  data:
  backups:
