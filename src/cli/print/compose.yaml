# Three nodes of kapu @VERSION@ on one machine, with TLS. Save this file as compose.yaml, and run in its folder:
#
#   kapu certs init certs --nodes kapu-1,kapu-2,kapu-3
#   mkdir -m 755 access && mv certs/access.toml access/
#   chmod 700 certs && chmod -R a+rX certs/*/ access    # the containers run as another user; repeat after a renewal
#   docker compose up --wait
#   docker compose run --rm admin try-lock demo
#
# Clients connect to each node by its name, so they must be in the network of this project, like `admin`.

x-container: &container
  image: localhost/kapu:@VERSION@
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]

x-node: &node
  <<: *container
  restart: unless-stopped
  stop_grace_period: 15s
  mem_limit: 1536m
  healthcheck:
    test: [CMD, kapu, status, --timeout, 3s]
    interval: 5s

x-settings: &settings
  KAPU_LISTEN: 0.0.0.0:2070
  KAPU_PEER_LISTEN: 0.0.0.0:2071
  KAPU_TLS_DIR: /etc/kapu/tls
  KAPU_ACCESS: /etc/kapu/access/access.toml
  KAPU_STATE_BYTES_MAX: 256MiB # mem_limit should be four times this value, plus 512 MiB

services:
  kapu-1:
    <<: *node
    environment:
      <<: *settings
      KAPU_ADVERTISE: kapu-1:2070
      KAPU_PEER_ADVERTISE: kapu-1:2071
    command: serve --node-id 1 --peers 1=kapu-1:2071,2=kapu-2:2071,3=kapu-3:2071
    volumes: ["data-1:/var/lib/kapu", "./certs/node-1:/etc/kapu/tls:ro", "./access:/etc/kapu/access:ro"]

  kapu-2:
    <<: *node
    environment:
      <<: *settings
      KAPU_ADVERTISE: kapu-2:2070
      KAPU_PEER_ADVERTISE: kapu-2:2071
    command: serve --node-id 2 --peers 1=kapu-1:2071,2=kapu-2:2071,3=kapu-3:2071
    volumes: ["data-2:/var/lib/kapu", "./certs/node-2:/etc/kapu/tls:ro", "./access:/etc/kapu/access:ro"]

  kapu-3:
    <<: *node
    environment:
      <<: *settings
      KAPU_ADVERTISE: kapu-3:2070
      KAPU_PEER_ADVERTISE: kapu-3:2071
    command: serve --node-id 3 --peers 1=kapu-1:2071,2=kapu-2:2071,3=kapu-3:2071
    volumes: ["data-3:/var/lib/kapu", "./certs/node-3:/etc/kapu/tls:ro", "./access:/etc/kapu/access:ro"]

  admin:
    <<: *container
    profiles: [admin]
    environment:
      KAPU_ENDPOINTS: kapu-1:2070,kapu-2:2070,kapu-3:2070
      KAPU_TLS_DIR: /etc/kapu/tls
    command: status
    volumes: ["./certs/admin:/etc/kapu/tls:ro"]

volumes:
  data-1:
  data-2:
  data-3:
