# shellcheck shell=sh disable=SC2154
# Describes the host, and changes nothing of its own. deploy/kernel.sh precedes this script.

# See take_lock.
[ ! -e "$lock" ] || flock "$lock" true

echo "system=$(sed -n 's/^PRETTY_NAME=//p' /etc/os-release 2> /dev/null | tr -d '"')"
echo "hostname=$(uname -n)"
[ -d /run/systemd/system ] || exit 0
# An interrupted run may have left it.
stop_listener
echo supported=yes
echo "kernel_problem=$(kernel_problem)"
echo "glibc=$(glibc_version)"
missing=''
for pair in nft=nftables tar=tar gzip=gzip; do
    command -v "${pair%=*}" > /dev/null || missing="$missing ${pair#*=}"
done
echo "missing_dependencies=$missing"
echo "node=$(setting ROSTER_NODE)"
echo "machine_id=$(cat /etc/machine-id)"
if command -v apt-get > /dev/null; then
    echo apt=yes
    echo "architecture=$(dpkg --print-architecture)"
else
    echo "architecture=$(uname -m | sed 's/x86_64/amd64/; s/aarch64/arm64/')"
fi
echo "addresses=$(hostname -I 2> /dev/null || ip -o -4 address show scope global | awk -F '[ /]+' '{ printf "%s ", $4 }')"
echo "advertise=$(setting ROSTER_CONTROLLER_ADVERTISE)"
echo "agent_advertise=$(setting ROSTER_ADVERTISE)"
echo "clock=$(date +%s)"
echo "listen=$(setting ROSTER_CONTROLLER_LISTEN)"

bridge=$(setting ROSTER_BRIDGE)
bridge=${bridge:-roster0}
echo "bridge=$bridge"
[ -e "/sys/class/net/$bridge" ] || [ -n "$(setting ROSTER_SUBNET)" ] || echo bridge_unset=yes
echo "routes=$(awk -v own="$bridge" 'NR > 1 && $1 != own { printf "%s/%s/%s ", $2, $8, $3 }' /proc/net/route)"
# The same files as in agent/network/src/resolv_conf.rs.
echo "dns_servers=$(setting ROSTER_DNS | tr , ' ') $(grep -hs '^nameserver' /etc/resolv.conf /run/systemd/resolve/resolv.conf \
    /run/NetworkManager/no-stub-resolv.conf /run/dnsmasq/resolv.conf | awk '{ printf "%s ", $2 }')"

# identity DIRECTORY FIELD
identity() {
    [ ! -e "$1/identity/identity.json" ] || grep -o "\"$2\": *\"\\?[a-z0-9]*" "$1/identity/identity.json" | sed 's/.*[:" ]//'
}
controller=$(setting ROSTER_CONTROLLER_DATA_DIR) agent=$(setting ROSTER_DATA_DIR)
controller=${controller:-/var/lib/roster/controller} agent=${agent:-/var/lib/roster/agent}
echo "controller_cluster=$(identity "$controller" cluster)"
echo "controller_id=$(identity "$controller" peer)"
echo "agent_cluster=$(identity "$agent" cluster)"
echo "agent_certificate=$(grep -s -m 1 'BEGIN CERTIFICATE' "$agent/identity/identity.json" \
    | sed 's/.*BEGIN CERTIFICATE-----//; s/-----END.*//; s/\\n//g')"

# dropping_chains HOOK: the nftables chains for IPv4 that drop by default, each as FAMILY TABLE CHAIN and a comma.
dropping_chains() {
    nft list chains 2> /dev/null | awk -v hook="hook $1 " '
        $1 == "table" { family = $2; table = $3 }
        $1 == "chain" { chain = $2 }
        family ~ /^(ip|inet)$/ && index($0, hook) && /policy drop/ { printf "%s %s %s,", family, table, chain }'
}
if ufw status 2> /dev/null | grep -q '^Status: active'; then
    echo firewall=ufw
elif systemctl --quiet is-active firewalld; then
    echo firewall=firewalld
elif iptables -S 2> /dev/null | grep -qE '^-P (INPUT|FORWARD) DROP|^-A (INPUT|FORWARD) -j (DROP|REJECT)'; then
    echo firewall=iptables
elif [ -n "$(dropping_chains input)$(dropping_chains forward)" ]; then
    echo firewall=nftables
    echo "input_chains=$(dropping_chains input)"
    echo "forward_chains=$(dropping_chains forward)"
fi

format='' version=''
status=$(dpkg-query --show --showformat='${db:Status-Status} ${Version}' roster 2> /dev/null || true)
case $status in
    '' | not-installed* | config-files*) ;;
    installed*) format=deb version=${status#* } build=$(dpkg-query --control-show roster md5sums | md5sum) ;;
    *) format=deb ;;
esac
if [ -z "$format" ] && [ -e "$tarball_share/uninstall" ] && [ -e /usr/local/bin/rctl ]; then
    format=tarball
    [ ! -e "$tarball_share/VERSION" ] || version=$(cat "$tarball_share/VERSION")
    build=$(cat "$tarball_share/checksum" 2> /dev/null || echo unknown)
elif [ -f /etc/systemd/system/roster-agent.service ]; then
    echo unpackaged=yes
fi
echo "format=$format"

if [ -z "$format" ]; then
    ports=''
    ! is_bound tcp 0A 7640 || ports="$ports 7640/tcp"
    ! is_bound udp 07 7640 || ports="$ports 7640/udp"
    ! is_bound tcp 0A 7641 || ports="$ports 7641/tcp"
    echo "busy_ports=$ports"
    ! grep -q ' /run/roster/controller.sock$' /proc/net/unix || echo unpackaged=yes
elif [ -n "$version" ]; then
    echo "version=$version"
    echo "build=$build"
    [ -z "$(outdated_units)" ] || echo outdated=yes
    [ -e "$controller/identity/identity.json" ] || ! has_services || echo standalone=yes
fi
