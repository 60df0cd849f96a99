services:
  web: {image: roster-hello, init: true, stop_grace_period: 1s}
