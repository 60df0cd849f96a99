#!/bin/sh
# Sets up a sandbox and runs a command in it: sandbox.sh COMMAND...
# It is PID 1 of new namespaces, in the sandbox's directory. With PEERS, it prepares Debian 13 as a root directory.
set -eu
[ $$ -eq 1 ] || { echo "$0 must be PID 1 of new namespaces" >&2; exit 1; }
work=$PWD root=

# The first pass joins a new cgroup, which then is the root of the cgroup namespace and counts all CPU time.
if [ ! -e hierarchies ]; then
    # crun rejects a mix of cgroup versions, so all systems see only version 1 on such a machine.
    grep ' /sys/fs/cgroup/[^ ]* cgroup ' /proc/mounts > hierarchies || grep ' /sys/fs/cgroup cgroup2 ' /proc/mounts > hierarchies
    while read -r _ path type _; do
        group=$path/${work##*/}
        mkdir "$group"
        if [ "$type" = cgroup ] && [ -e "$group/cpuset.cpus" ]; then
            for file in cpuset.cpus cpuset.mems; do cat "$path/$file" > "$group/$file"; done
        fi
        echo 0 > "$group/cgroup.procs"
    done < hierarchies
    exec unshare --cgroup sh "$0" "$@"
fi

# Both ends of the link are inside, so the default route leads nowhere.
ip link add eth0 type veth peer name end0
ip address add "$ADDRESS/24" dev eth0
for link in lo eth0 end0; do ip link set "$link" up; done
ip route add default dev eth0
echo 1 > /proc/sys/net/ipv4/ip_forward
hostname sandbox

if [ -n "${PEERS:-}" ]; then
    openssl genrsa -out accounts.key 2048
    root=$work/root
    mkdir root upper overlay lib log
    mount -t overlay -o "lowerdir=$PEERS/trixie,upperdir=$work/upper,workdir=$work/overlay" overlay root
    cd root
    mkdir -p proc sys dev run tmp old root var/lib var/log opt/conda
    # The packages were only extracted, so what their scripts create is missing.
    for directory in bin sbin lib lib64; do [ -e $directory ] || ln -s usr/$directory $directory; done
    for program in iptables ip6tables; do
        for suffix in '' -save -restore; do ln -sf xtables-nft-multi "usr/sbin/$program$suffix"; done
    done
    rm -rf var/run etc/resolv.conf
    ln -s /run var/run
    touch etc/resolv.conf
    printf 'root:x:0:0::/root:/bin/sh\nnobody:x:65534:65534::/:/bin/sh\n' > etc/passwd
    echo root:x:0: > etc/group
    echo 127.0.0.1 localhost sandbox > etc/hosts
    printf '%032d\n' 1 > etc/machine-id
    mount -t proc proc proc
    mount --rbind /dev dev
    mount --bind "$work/lib" var/lib
    mount --bind "$work/log" var/log
    [ ! -d "$PEERS/conda" ] || mount --bind -o ro "$PEERS/conda" opt/conda
    for part in kernel vm fs; do mount --bind -o ro proc/sys/$part proc/sys/$part; done
    # The kubelet and dockerd would change these for the whole machine. They get plain files instead.
    for setting in vm/overcommit_memory=1 vm/panic_on_oom=0 kernel/panic=10 kernel/panic_on_oops=1 \
        kernel/keys/root_maxkeys=1000000 kernel/keys/root_maxbytes=25000000; do
        echo "${setting#*=}" > "$work/${setting##*/}"
        mount --bind "$work/${setting##*/}" "proc/sys/${setting%=*}"
    done
    cd "$work"
else
    umount -l /sys
fi

mount -t tmpfs tmpfs "$root/run"
mkdir "$root$HOME"
mount --bind "$work" "$root$HOME"
# For containers that run this machine's Python and Node.js.
mkdir "$root/run/host-usr"
mount --bind -o ro /usr "$root/run/host-usr"
# With systemd-resolved, resolv.conf is a link into /run, which is now empty.
resolver=$(realpath -m "$root/etc/resolv.conf")
case $resolver in /run/*) install -D /dev/null "$resolver" ;; esac
echo "nameserver $ADDRESS" > resolv.conf
mount --bind resolv.conf "$resolver"
mount -t sysfs sysfs "$root/sys"
mount -o remount,bind,ro "$root/sys"
mount -t tmpfs tmpfs "$root/sys/fs/cgroup"
while read -r _ path type options _; do
    mkdir -p "$root$path"
    mount -t "$type" -o "$options" cgroup "$root$path"
    if [ "$type" = cgroup2 ]; then
        # Only a cgroup without processes can enable controllers for its children.
        mkdir "$root$path/init"
        echo 0 > "$root$path/init/cgroup.procs"
        sed 's/[^ ][^ ]*/+&/g' "$root$path/cgroup.controllers" > "$root$path/cgroup.subtree_control"
    fi
done < hierarchies

# Without exec, so that this shell reaps orphans.
"$@" || exit
