# The hosts of a lab share this machine's files, so containers can run its Debian packages without a large image.
services:
  programs:
    image: roster-hello
    init: true
    stop_grace_period: 0s
    environment: {PATH: "/usr/bin:/bin"}
    volumes: ["/usr:/usr:ro", "/lib:/lib:ro", "/lib64:/lib64:ro", "/etc/alternatives:/etc/alternatives:ro"]
