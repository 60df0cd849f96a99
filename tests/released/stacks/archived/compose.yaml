# The stack of stack-backup.tar, with a named and an anonymous volume, a stored directory and a bind mount.
name: archived
services:
  db:
    image: roster-hello
    init: true
    volumes:
      - data:/data
      - /anonymous
      - ./uploads:/uploads
      - {type: bind, source: "${NOTES:-./notes}", target: /notes, x-send: false}
    deploy: {placement: {constraints: [node.labels.zone != b]}}
volumes:
  data: {}
