# The load for db.yaml.
services:
  fill:                            # creates the tables; not timed
    image: postgres:15
    command: pgbench -i -h db -U postgres postgres
    depends_on:
      db: {condition: service_healthy}
  bench:
    image: postgres:15
    command: pgbench -n -S -h db -U postgres -c 4 -T 8 postgres
    depends_on:
      fill: {condition: service_completed_successfully}
