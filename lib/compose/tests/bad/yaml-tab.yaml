services:
	web:
		image: nginx
