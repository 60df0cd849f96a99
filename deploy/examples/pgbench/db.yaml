# The system under test: PostgreSQL, without passwords or published ports.
services:
  init:                            # a separate job, because initdb takes half a minute under the smallest CPU limit
    image: postgres:15
    command:
      - sh
      - -ec
      - |
        [ ! -e "$$PGDATA/PG_VERSION" ] || exit 0
        chown postgres: "$$PGDATA"
        setpriv --reuid=postgres --regid=postgres --clear-groups initdb --auth=trust --no-sync
        echo 'host all all all trust' >> "$$PGDATA/pg_hba.conf"
    volumes: ["data:/var/lib/postgresql/data"]
  db:
    image: postgres:15
    command: postgres -c listen_addresses=*
    cpus: ${CPUS:-1}
    volumes: ["data:/var/lib/postgresql/data"]
    healthcheck: {test: [CMD, pg_isready, -U, postgres], start_period: 2m, start_interval: 1s}
    depends_on:
      init: {condition: service_completed_successfully}
volumes:
  data:
