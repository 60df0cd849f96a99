name: floating-ip
services:
  keepalived:
    build: .
    command: [keepalived, --dont-fork, --log-console, --vrrp, --use-file=/vrrp]
    network_mode: host
    cap_add: [NET_ADMIN, NET_RAW]
    configs: [vrrp]
    deploy: {mode: global}
configs:
  vrrp:
    content: |
      vrrp_instance cluster {
        interface ${INTERFACE:?the network interface of the hosts}
        virtual_router_id 51
        virtual_ipaddress {
          ${ADDRESS:?an unused address with its prefix length}
        }
      }
