# shellcheck shell=sh
# The server of a stack. It exits unless it reaches the URL in NEEDS, runs STARTUP, and then listens.
#   /cgi-bin/status        responds with VERSION, followed by the response of the URL in UPSTREAM. It first runs
#                          the commands in /tmp/fault
#   /cgi-bin/append?WORD   appends to /data/log
#   /PASSWORD              responds with "ok"
trap 'exit 0' TERM
[ -z "$NEEDS" ] || timeout 3 wget -qO /dev/null "$NEEDS" || { echo "cannot reach $NEEDS" >&2; exit 1; }
mkdir -p /www/data
sh -c "$STARTUP" &
wait $! || exit
echo "$VERSION" > /www/index.html
[ -z "$PASSWORD" ] || echo ok > "/www/$PASSWORD"
cat > /www/cgi-bin/status << 'CGI'
#!/bin/sh
fail() { printf 'HTTP/1.0 %s Error\r\n\r\n' "$1"; exit; }
[ ! -e /tmp/fault ] || . /tmp/fault
[ -z "$UPSTREAM" ] || response=$(timeout 3 wget -qO- "$UPSTREAM") || fail 502
printf 'Content-Type: text/plain\r\n\r\n'
echo $VERSION $response
CGI
cat > /www/cgi-bin/append << 'CGI'
#!/bin/sh
echo "$QUERY_STRING" >> /www/data/log && printf 'Content-Type: text/plain\r\n\r\nok\n'
CGI
chmod +x /www/cgi-bin/*
httpd -f -p "${PORT:-8088}" -h /www &
wait $!
