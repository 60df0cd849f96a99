name: rerouted
services:
  old:
    image: roster-hello
    init: true
    x-route: [{url: "http://kept.example", port: 8080}, "http://moved.example"]
