#!/usr/bin/env bash
# Prints the directory that holds the guest's kernel, disk and base image, and builds it if it is
# missing: image.sh CACHE. A change of this file makes a new one.
set -euo pipefail
umask 022
cache=${1:?usage: image.sh CACHE}
image=$cache/$(sha256sum <"${BASH_SOURCE[0]}" | cut -c1-12)
if [ -d "$image" ]; then
    echo "$image"
    exit
fi

mkdir -p "$cache"
work=$(mktemp -d -p "$cache")
trap 'rm -rf --one-file-system "$work"' EXIT
root=$work/root
mkdir "$work/image"
echo "building the guest's image, once, in $image" >&2

# quietly COMMAND...: mounts stay in a namespace of their own.
quietly() {
    unshare --mount "$@" >"$work/log" 2>&1 || { tail -n 20 "$work/log" >&2; return 1; }
}

quietly debootstrap --variant=minbase trixie "$root"
rm "$root"/var/cache/apt/archives/*.deb
# The guest has no network, so this root stands in for the base images of the container.
tar -C "$root" -cf "$work/base.tar" .
mv "$work/base.tar" "$root/base.tar"

printf '#!/bin/sh\nexit 101\n' | install /dev/stdin "$root/usr/sbin/policy-rc.d"
# The cloud kernel has NVMe and ext4 built in, and needs no initramfs.
quietly env DEBIAN_FRONTEND=noninteractive INITRD=No chroot "$root" \
    apt-get install -y --no-install-recommends -o Dpkg::Options::=--force-unsafe-io \
    linux-image-cloud-amd64 systemd-sysv dbus libpam-systemd procps adduser jq curl \
    docker.io docker-cli docker-compose docker-buildx iptables
rm "$root/usr/sbin/policy-rc.d" "$root"/var/cache/apt/archives/*.deb

# Each of these would cost seconds of emulation.
for unit in systemd-udevd.service systemd-udev-trigger.service systemd-logind.service getty.target \
    timers.target ldconfig.service systemd-journal-catalog-update.service \
    systemd-firstboot.service e2scrub_reap.service; do
    ln -sf /dev/null "$root/etc/systemd/system/$unit"
done
rm -f "$root"/usr/lib/systemd/system-generators/* \
    "$root"/etc/systemd/system/*.wants/{docker,containerd}.*
mkdir -p "$root/etc/docker"
echo '{"exec-opts": ["native.cgroupdriver=cgroupfs"]}' >"$root/etc/docker/daemon.json"
echo guest >"$root/etc/hostname"
echo '127.0.0.1 localhost guest' >"$root/etc/hosts"
od -An -N16 -tx1 /dev/urandom | tr -d ' ' >"$root/etc/machine-id"

cat >"$root/etc/systemd/system/trial.service" <<'END'
[Unit]
Wants=dbus.service multi-user.target
After=dbus.service
SuccessAction=poweroff-force
FailureAction=poweroff-force
[Service]
User=root
ExecStart=/bin/sh -ec 'exec >/dev/ttyS1 2>&1; [ -d /trial ] || tar -C / -xf /trial.tar; /trial/inside.sh'
END

cp "$root"/boot/vmlinuz-* "$work/image/kernel"
mkfs.ext4 -q -d "$root" "$work/image/disk" 8G >/dev/null
mv "$work/image" "$image"
echo "$image"
