# Process 1 of the test machine, in its new namespaces. $0 is its root directory.
mount --rbind "$0" "$0"
cd "$0"
mount -t proc proc proc
mount -t sysfs -o ro sysfs sys
mount -t cgroup2 cgroup2 sys/fs/cgroup
mount -t tmpfs -o mode=755 tmpfs dev
mkdir dev/pts dev/shm
mount -t devpts -o newinstance,ptmxmode=0666 devpts dev/pts
ln -s pts/ptmx dev/ptmx
for device in null zero full random urandom tty; do
	touch dev/$device
	mount --bind /dev/$device dev/$device
done
mkdir host
pivot_root . host
cd /
umount --lazy host
mount --make-rshared /
echo machine >/etc/hostname
exec env container=other /usr/lib/systemd/systemd
