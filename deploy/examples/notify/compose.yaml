name: notify
services:
  events:
    build: .
    init: true
    environment: {ROSTER_CREDENTIALS: /run/secrets/credentials}
    secrets: [credentials, url]
    command:
      - sh
      - -c
      - |
        rctl events --follow --since 5m --severity error | while read -r event; do
          curl -fsS --max-time 10 --retry 5 --retry-all-errors --data-raw "$$event" "$$(cat /run/secrets/url)"
        done
secrets:
  credentials: {file: notify.json}
  url: {environment: WEBHOOK_URL}
