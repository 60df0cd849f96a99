services:
  web:
    image: nginx
