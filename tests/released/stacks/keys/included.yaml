services: {included: {image: absent}}
