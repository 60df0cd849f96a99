#cloud-config
# A VM with this user data installs Roster at its first boot, and its agent joins the cluster. Replace TOKEN with the
# output of `rctl token create --role agent --quiet`, and URL with a place from which the VM can download the package.
package_update: true
packages: [curl, nftables]
write_files:
  - path: /etc/roster/join-token
    permissions: "0600"
    content: TOKEN
runcmd:
  - curl --fail --location --retry 5 --output /var/tmp/roster.deb URL
  - apt-get install --yes /var/tmp/roster.deb
  - rm /var/tmp/roster.deb
