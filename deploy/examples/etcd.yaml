# An etcd cluster of three members, each with its own volume. On three or more nodes, it survives the loss of one.
#   rctl apply deploy/examples/etcd.yaml
#   rctl exec etcd-cluster/etcd.1 etcdctl put greeting hello
#   rctl exec etcd-cluster/etcd.2 etcdctl get greeting
# Clients on the stack's network connect to http://etcd:2379. There is no authentication, so no port is published.
name: etcd-cluster
services:
  etcd:
    image: quay.io/coreos/etcd:v3.6.7
    command: [etcd]
    environment:
      ETCD_NAME: "etcd-{{.Task.Slot}}"
      ETCD_DATA_DIR: /data/etcd
      ETCD_LISTEN_PEER_URLS: http://0.0.0.0:2380
      ETCD_LISTEN_CLIENT_URLS: http://0.0.0.0:2379
      ETCD_INITIAL_ADVERTISE_PEER_URLS: "http://etcd-{{.Task.Slot}}:2380"
      ETCD_ADVERTISE_CLIENT_URLS: "http://etcd-{{.Task.Slot}}:2379"
      ETCD_INITIAL_CLUSTER: etcd-1=http://etcd-1:2380,etcd-2=http://etcd-2:2380,etcd-3=http://etcd-3:2380
    volumes: ["data:/data"]
    # Not a healthcheck: /health fails without a quorum, which restarting this member would not restore.
    x-readiness: {x-http: {port: 2379, path: /health}, interval: 2s}
    deploy:
      replicas: 3
volumes:
  data: {name: "{{.Service.Name}}-{{.Task.Slot}}"}
