# Three servers and two workers on one machine, with Docker Compose 1.29 or later, or 2:
#
#     cp ../../target/package/keelson_*.deb .          # made by deploy/package, or downloaded
#     docker compose up --build --detach
#     docker compose exec -T server-1 keelson kubeconfig --server localhost >kubeconfig
#     kubectl --kubeconfig kubeconfig get nodes
#     docker compose up --detach --scale worker=5
#     docker compose down --volumes                    # removes all of it

x-machine: &machine
  image: ${KEELSON_IMAGE:-keelson}
  # It is built here: what a registry has by that name is somebody else's.
  pull_policy: never
  # Containers in containers need mounts, links and control groups of their own.
  privileged: true
  # Ends what pods leave behind.
  init: true
  restart: unless-stopped
  stop_grace_period: 1m
  tmpfs: [/run]

services:
  server-1:
    <<: *machine
    build: .
    hostname: server-1
    networks: {default: {ipv4_address: 172.28.57.251}}
    command: [first]
    ports: ["127.0.0.1:${KEELSON_PORT:-6443}:6443"]
    volumes: ["join:/join", "server-1-state:/var/lib/keelson", "server-1-configuration:/etc/keelson"]
  server-2:
    <<: *machine
    hostname: server-2
    networks: {default: {ipv4_address: 172.28.57.252}}
    command: [server]
    ports: ["127.0.0.1:${KEELSON_PORT_2:-16443}:6443"]
    volumes: ["join:/join", "server-2-state:/var/lib/keelson", "server-2-configuration:/etc/keelson"]
  server-3:
    <<: *machine
    hostname: server-3
    networks: {default: {ipv4_address: 172.28.57.253}}
    command: [server]
    ports: ["127.0.0.1:${KEELSON_PORT_3:-26443}:6443"]
    volumes: ["join:/join", "server-3-state:/var/lib/keelson", "server-3-configuration:/etc/keelson"]
  # Each takes a directory of the volume, and with it a name: worker-1, worker-2 and so on.
  worker:
    <<: *machine
    command: [worker]
    volumes: ["join:/join:ro", "workers:/workers"]
    deploy: {replicas: 2}

# Servers find each other by address, so theirs stay when the containers are made anew.
networks:
  default:
    ipam:
      config: [{subnet: 172.28.57.0/24}]

volumes:
  join:
  workers:
  server-1-state:
  server-1-configuration:
  server-2-state:
  server-2-configuration:
  server-3-state:
  server-3-configuration:
