# Bind mounts on hosts that share no files. Only vm2 has /srv/found at first, and both have /srv/copied.
name: binds
x-service: &service
  image: roster-hello
  init: true
  network_mode: none
  command: [sh, -c, "echo start >> /data/starts; sync; sleep inf"]
services:
  created: {<<: *service, volumes: ["/srv/created:/data"]}
  found: {<<: *service, volumes: ["/srv/found:/data"]}
  copied: {<<: *service, volumes: ["/srv/copied:/data"]}
