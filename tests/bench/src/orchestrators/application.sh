# shellcheck shell=sh
# A small web application with the usual needs. GET /cgi-bin/status responds with 200 and its data if all is well.
trap 'exit 0' TERM
die() { echo "app: $*" >&2; exit 1; }
[ -n "$DB_URL" ] || die "DB_URL is not set"
grep -qx 'workers = [0-9]*' /conf/app.conf || die "syntax error in app.conf"
grep -q '^key-' /run/secrets/key || die "no valid key"
[ -f code/main ] || die "cannot open code/main"
dd if=/dev/zero of=/dev/null bs=24M count=1 2> /dev/null || exit
{ mkdir -p /var/cache/app && chown www /var/cache/app; } || die "cannot write to /var/cache/app"
[ ! -d /data ] || [ "$V" != 0 ] || echo rows > /data/rows
tries=0
while [ -n "$WAIT_FOR" ] && ! timeout 2 wget -qO /dev/null "http://$WAIT_FOR:8088/" 2> /dev/null; do
    [ $((tries += 1)) -lt 10 ] || die "cannot reach $WAIT_FOR"
    sleep 1 & wait
done
cat > /www/cgi-bin/status << 'CGI'
#!/bin/sh
fail() { printf 'HTTP/1.0 500 Error\r\n\r\n%s\n' "$*"; exit; }
[ "$DB_URL" = good ] || fail "wrong DB_URL"
[ -z "$NEEDS" ] || timeout 5 wget -qO /dev/null "http://$NEEDS:8088/" || fail "cannot reach $NEEDS"
printf 'Content-Type: text/plain\r\n\r\nok %s\n' "$(cat /data/rows)"
CGI
chmod +x /www/cgi-bin/status
[ -z "$DAEMON" ] || exec httpd -p 8088 -h /www
httpd -f -p "${BIND:-0.0.0.0}:${PORT:-8088}" -h /www &
wait
