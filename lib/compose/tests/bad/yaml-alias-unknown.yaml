services:
  web: *base
