# What a35cdb9d added for routes that an update changes. The file is applied after `before.yaml`, and its image does not
# exist, so the replica of `old` keeps serving both URLs on its earlier port.
name: rerouted
services:
  old:
    image: absent
    x-route: {url: "http://kept.example", port: 9090}
  new:
    image: absent
    x-route: {url: "http://moved.example", port: 9090}
