services:
  - web
