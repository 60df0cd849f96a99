services:
  web:
    image: nginÿ
