# Three racks of one node on this machine, for development: docker compose up --detach --wait
# The nodes have no passwords, so their ports are published only on loopback. docs/containers.md has the details.
name: dynomite-mp

x-settings: &settings
  DYNOMITE_MP_DATACENTER: dc1
  DYNOMITE_MP_DYN_LISTEN: 0.0.0.0:8101
  DYNOMITE_MP_DYN_SEEDS: rack1:8101:rack1:dc1:0|rack2:8101:rack2:dc1:0|rack3:8101:rack3:dc1:0
  DYNOMITE_MP_READ_CONSISTENCY: DC_QUORUM
  DYNOMITE_MP_WRITE_CONSISTENCY: DC_QUORUM

x-node: &node
  image: dynomite-mp:0.4.0
  pull_policy: never
  read_only: true
  tmpfs: [/tmp]
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  stop_grace_period: 90s
  restart: unless-stopped
  healthcheck:
    # A quorum read succeeds only once the cluster has a leader.
    test: [CMD, valkey-cli, -e, -p, "8102", exists, health-check]
    interval: 5s
    start_period: 60s

services:
  rack1:
    <<: *node
    environment: {<<: *settings, DYNOMITE_MP_RACK: rack1, DYNOMITE_MP_ADVERTISE: rack1}
    ports: ["127.0.0.1:8102:8102", "127.0.0.1:22222:22222"]
    volumes: ["rack1:/var/lib/dynomite-mp"]
  rack2:
    <<: *node
    environment: {<<: *settings, DYNOMITE_MP_RACK: rack2, DYNOMITE_MP_ADVERTISE: rack2}
    ports: ["127.0.0.1:8202:8102"]
    volumes: ["rack2:/var/lib/dynomite-mp"]
  rack3:
    <<: *node
    environment: {<<: *settings, DYNOMITE_MP_RACK: rack3, DYNOMITE_MP_ADVERTISE: rack3}
    ports: ["127.0.0.1:8302:8102"]
    volumes: ["rack3:/var/lib/dynomite-mp"]

volumes:
  rack1:
  rack2:
  rack3:
