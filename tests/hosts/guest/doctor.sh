# The doctor names what the kernel lacks, and a module that is missing.
same "$(findings features | sed 's/warning the kernel lacks //; s/, so .*//' | paste -sd,)" "$lacks"
says '^ok' findings cgroups

trap "rm /etc/modprobe.d/test.conf; sysctl user.max_user_namespaces=$(sysctl -n user.max_user_namespaces)" EXIT
printf 'install %s /bin/false\n' veth overlay >/etc/modprobe.d/test.conf
eventually modprobe -r veth overlay
sysctl user.max_user_namespaces=0
for feature in 'module veth' overlayfs 'user namespaces'; do eventually says "$feature" findings features; done
