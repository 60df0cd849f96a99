# shellcheck shell=sh disable=SC2154
# Writes the $settings, each NAME=VALUE, to roster.env, and restarts the daemons. Containers keep running.
take_lock
for assignment in $settings; do
    [ ! -e /etc/roster/roster.env ] || sed -i --follow-symlinks "s/^[[:space:]]*${assignment%%=*}[[:space:]]*=/#&/" /etc/roster/roster.env
    printf '\n# Set by rctl over SSH.\n%s\n' "$assignment" >> /etc/roster/roster.env
done
systemctl restart roster-controller roster-agent
