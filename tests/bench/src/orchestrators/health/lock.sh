# shellcheck shell=sh
# Gives a database a lock, which expires LEASE seconds after it was last renewed. It runs before server.sh.
#   /cgi-bin/hold   takes or renews the lock
#   /cgi-bin/free   responds with 503 while the lock is held
cat > /www/cgi-bin/hold << 'CGI'
#!/bin/sh
touch /tmp/held
printf 'Content-Type: text/plain\r\n\r\n'
CGI
cat > /www/cgi-bin/free << 'CGI'
#!/bin/sh
if [ -e /tmp/held ] && [ $(($(date +%s) - $(stat -c %Y /tmp/held))) -lt "$LEASE" ]; then
    printf 'HTTP/1.0 503 Locked\r\n\r\n'
else
    printf 'Content-Type: text/plain\r\n\r\n'
fi
CGI
