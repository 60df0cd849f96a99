# A gateway with keep-alive connections to an API. The gateway opens them while the API has one replica, and the
# autoscaler adds the others afterwards.
services:
  gateway:
    image: nginx:1
    configs: [{source: gateway, target: /etc/nginx/nginx.conf}]
    x-readiness: {x-tcp: {port: 80}, interval: 500ms}
    depends_on: {api: {condition: service_healthy}}
  api:
    image: nginx:1
    configs: [{source: api, target: /etc/nginx/nginx.conf}]
    expose: [8000]
    x-readiness: {x-tcp: {port: 8000}, interval: 500ms}
    x-balance: ${BALANCE:-requests}
    x-autoscale: {min: 1, max: "${REPLICAS:-4}", concurrency: 2}
    deploy: {update_config: {monitor: 1s}}

configs:
  gateway:
    content: |
      events {}
      http {
          access_log off;
          upstream api { server api:8000; keepalive 64; }
          server {
              listen 80;
              location / { proxy_pass http://api; proxy_http_version 1.1; proxy_set_header Connection ""; }
          }
      }
  api:
    content: |
      events {}
      http {
          access_log off;
          # A replica serves 50 requests per second, and queues the rest. That takes almost no CPU.
          limit_req_zone $$server_port zone=replica:64k rate=50r/s;
          server {
              listen 8000;
              location / { limit_req zone=replica burst=1000; empty_gif; }
          }
      }
