services:
  web:
    image: nginx
    build: .
    logging: {driver: json-file}
    volumes_from: [db]
    cgroup_parent: /mine
    pid: container:db
