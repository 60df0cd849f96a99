# shellcheck shell=sh disable=SC2154
# Describes the host and, given $package_head, whether the package is compatible. Changes nothing.

# See take_lock.
[ ! -e "$lock" ] || flock "$lock" true

echo "system=$(sed -n 's/^PRETTY_NAME=//p' /etc/os-release 2> /dev/null | tr -d '"')"
echo "hostname=$(uname -n)"
command -v apt-get > /dev/null && [ -d /run/systemd/system ] || exit 0
echo supported=yes
echo "node=$(setting ROSTER_NODE)"
echo "machine_id=$(cat /etc/machine-id)"
echo "architecture=$(dpkg --print-architecture)"
echo "addresses=$(hostname -I)"
echo "advertise=$(setting ROSTER_CONTROLLER_ADVERTISE)"
echo "agent_advertise=$(setting ROSTER_ADVERTISE)"
echo "clock=$(date +%s)"
echo "listen=$(setting ROSTER_CONTROLLER_LISTEN)"

bridge=$(setting ROSTER_BRIDGE)
bridge=${bridge:-roster0}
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

# is_bound PROTOCOL STATE PORT
is_bound() { cat "/proc/net/$1" "/proc/net/${1}6" 2> /dev/null | grep -q "^ *[0-9]*: [0-9A-F]*:$(printf %04X "$3") [0-9A-F:]* $2"; }

version=$(dpkg-query --show --showformat='${db:Status-Status} ${Version}' roster 2> /dev/null || true)
case $version in
    '' | not-installed* | config-files*)
        version='' ports=''
        ! is_bound tcp 0A 7640 || ports="$ports 7640/tcp"
        ! is_bound udp 07 7640 || ports="$ports 7640/udp"
        ! is_bound tcp 0A 7641 || ports="$ports 7641/tcp"
        echo "busy_ports=$ports"
        ! grep -q ' /run/roster/controller.sock$' /proc/net/unix || echo unpackaged=yes
        ;;
    installed*)
        echo "version=${version#* }"
        echo "build=$(dpkg-query --control-show roster md5sums | md5sum)"
        ! rctl cluster join --help | grep -q -- '--at ' || echo repairable=yes
        [ -z "$(outdated_units)" ] || echo outdated=yes
        [ -e "$controller/identity/identity.json" ] || ! has_services || echo standalone=yes
        ;;
esac
[ ! -f /etc/systemd/system/roster-agent.service ] || echo unpackaged=yes

[ -n "$package_head" ] || exit 0
control() { printf %s "$package_head" | base64 -d | dpkg-deb --ctrl-tarfile - | tar -xO "./$1"; }
fields=$(control control)
field() { printf '%s\n' "$fields" | sed -n "s/^$1: //p"; }
echo "package_name=$(field Package)"
echo "package_version=$(field Version)"
echo "package_architecture=$(field Architecture)"
echo "package_build=$(control md5sums | md5sum)"
dpkg --compare-versions "$(field Version)" ge "${version#* }" || echo package_downgrades=yes
libc=$(field Depends | sed -n 's/.*libc6 (>= \([^)]*\)).*/\1/p')
dpkg --compare-versions "$(getconf GNU_LIBC_VERSION | cut -d' ' -f2)" ge "$libc" || echo "package_needs_libc=$libc"
