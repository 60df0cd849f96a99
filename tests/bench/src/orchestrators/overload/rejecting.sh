# shellcheck shell=sh
# Handles three requests per second, one at a time. One more can wait, and the others get 503.
cat > /www/cgi-bin/status << 'CGI'
#!/bin/sh
set -C
for slot in /tmp/slot1 /tmp/slot2; do
    true 2> /dev/null > $slot || continue
    if wget -qO /dev/null 127.0.0.1:8081; then status='200 OK'; else status='502 Bad Gateway'; fi
    rm $slot
    break
done
printf 'HTTP/1.1 %s\r\nContent-Length: 0\r\n\r\n' "${status:-503 Service Unavailable}"
CGI
chmod +x /www/cgi-bin/status
httpd -p 8088 -h /www
PORT=8081 exec /limited 3 1
