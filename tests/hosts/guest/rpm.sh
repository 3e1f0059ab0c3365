# The rpm's scriptlets run. Its daemon outlasts an upgrade, and a removal stops it and keeps the node's data.
# Debian's policy for SELinux has no domain for scriptlets.
rpm() { command rpm --noplugins "$@"; }
echo kept >$WORK/file
dpkg --purge missingos
trap 'set +eu; rpm --erase missingos 2>/dev/null
	dpkg --install /opt/hosts/missingos.deb; systemctl enable --now dcd' EXIT
# The database of rpm does not know Debian's /bin/sh.
rpm --install --nodeps /opt/hosts/missingos.rpm >said
says 'systemctl enable --now dcd' cat said
rpm --verify --nodeps missingos
same "$(systemctl show -P ActiveState dcd)" inactive
systemctl enable --now dcd
eventually says kept cat $WORK/file
serve stays "image: $IMAGE" true

daemon=$(systemctl show -P MainPID dcd)
echo '# mine' >>/etc/default/dcd
says 'still runs the earlier binary' rpm --reinstall --nodeps /opt/hosts/missingos.rpm
same "$(systemctl show -P MainPID dcd) $(systemctl is-enabled dcd)" "$daemon enabled"
same "$(tail -n 1 /etc/default/dcd)" '# mine'
inside stays true

rpm --erase missingos
same "$(systemctl show -P ActiveState -P LoadState dcd | sort | xargs)" 'inactive not-found'
eventually says '^0$' pgrep -c '^(dcd|dc-shim)'
says '^0$' grep -c ' /dc ' /proc/mounts
same "$(find /usr/bin /usr/share/doc /etc/systemd -name dcd -o -name dcd.service -o -name missingos)" ''
test -e /var/lib/dc/node.json
rm /etc/default/dcd.rpmsave
