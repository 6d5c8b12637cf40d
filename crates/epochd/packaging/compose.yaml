# Three nodes on one host, with TLS, permissions and hourly backups. install.md has the commands.
# The first `form` writes the root key into the volume `keys`. Anyone who reads that key can forge
# certificates, so move it to offline storage, as install.md shows.
name: epochd

x-container: &container
  image: ${IMAGE:?set IMAGE to the name of the epochd image}
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]

x-node: &node
  <<: *container
  command:
    - serve
    - --data-dir=/var/lib/epochd
    - --ticket-file=/var/lib/epochd-ticket/ticket
    - --backup-dir=/var/lib/epochd-backups
  depends_on:
    ticket: { condition: service_completed_successfully }
  restart: unless-stopped
  # A stop takes up to 4 s to hand over the leadership, and 3 s to end connections.
  stop_grace_period: 20s

services:
  # Gives the nodes their ticket. The nodes never see the volume `keys`.
  ticket:
    <<: *container
    entrypoint: [epochctl, cluster, ticket, --keys=/var/lib/epochd-keys, --out=/var/lib/epochd-ticket/ticket]
    volumes: ["keys:/var/lib/epochd-keys", "ticket:/var/lib/epochd-ticket"]

  node1:
    <<: *node
    ports: ["127.0.0.1:7600:7600"]
    volumes: ["data1:/var/lib/epochd", "backups:/var/lib/epochd-backups", "ticket:/var/lib/epochd-ticket:ro"]
  node2:
    <<: *node
    ports: ["127.0.0.1:7601:7600"]
    volumes: ["data2:/var/lib/epochd", "backups:/var/lib/epochd-backups", "ticket:/var/lib/epochd-ticket:ro"]
  node3:
    <<: *node
    ports: ["127.0.0.1:7602:7600"]
    volumes: ["data3:/var/lib/epochd", "backups:/var/lib/epochd-backups", "ticket:/var/lib/epochd-ticket:ro"]

  # The whole command is the entry point, so that `docker compose run form` can add options.
  form:
    <<: *container
    entrypoint: [epochctl, cluster, form, --keys=/var/lib/epochd-keys, --worker=worker=jobs/, node1, node2, node3]
    depends_on: [node1, node2, node3]
    volumes: ["keys:/var/lib/epochd-keys"]

# A new volume takes its owner from the image's folder.
volumes:
  keys:
  ticket:
  backups:
  data1:
  data2:
  data3:
