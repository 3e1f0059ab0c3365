# The doctor names what Linux 6.1 lacks, and a module that is missing.
lacks() { same "$(findings features | sed 's/warning the kernel lacks //; s/, so .*//' | paste -sd,)" "$1"; }
lacks 'shared mappings of uncached FUSE files,pidfs,Landlock for sockets'
says '^ok' findings cgroups

trap "rm /etc/modprobe.d/test.conf; sysctl user.max_user_namespaces=$(sysctl -n user.max_user_namespaces)" EXIT
printf 'install %s /bin/false\n' veth overlay >/etc/modprobe.d/test.conf
eventually modprobe -r veth overlay
sysctl user.max_user_namespaces=0
for feature in 'module veth' overlayfs 'user namespaces'; do eventually says "$feature" findings features; done
