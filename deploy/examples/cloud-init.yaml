#cloud-config
# A Debian or Ubuntu VM with this user data installs Roster at its first boot, and its agent joins the cluster.
#  1. In a checkout, run deploy/release, and put target/dist on your own web server. Use HTTPS, because the checksums
#     are not signed. Replace URL below with that of the directory there.
#  2. Replace TOKEN with a join token. User data stays readable inside the VM, so let the token expire soon:
#       rctl token create --role agent --ttl 1h --uses 10 --quiet
#  3. Give this file to new VMs as their user data.
# `rctl node add HOST` later makes such a host known to `rctl cluster upgrade`.
package_update: true
packages: [curl, nftables]
write_files:
  - path: /etc/roster/join-token
    permissions: "0600"
    content: TOKEN
  - path: /var/lib/cloud/scripts/per-instance/install-roster
    permissions: "0755"
    content: |
      #!/bin/sh -e
      release=URL
      directory=$(mktemp -d) && cd "$directory"
      trap 'rm -r "$directory"' EXIT
      curl --fail --location --retry 5 --remote-name "$release/SHA256SUMS"
      package=$(grep -o -m 1 "roster_.*_$(dpkg --print-architecture).deb" SHA256SUMS)
      curl --fail --location --retry 5 --remote-name "$release/$package"
      sha256sum --check --ignore-missing SHA256SUMS
      # Automatic updates may hold apt's locks at this time.
      for _ in $(seq 60); do
          LC_ALL=C apt-get install --yes "./$package" 2> errors && exit
          cat errors >&2
          grep -q 'Could not get lock' errors || break
          sleep 10
      done
      exit 1
