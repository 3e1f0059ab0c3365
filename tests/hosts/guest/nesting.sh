# The node offers nested containers only if a trial has made one, and uses its AppArmor profile only if that is needed.
setting DCD_NESTED_CONTAINERS=true
label='cat /proc/self/attr/apparmor/current'
same "$(run plain 'user: nobody' "unshare -Urm $label")" unconfined

limit=$(sysctl -n user.max_user_namespaces)
sysctl user.max_user_namespaces=0
failed=0
eventually says 'nested containers do not work' sh -c 'dcctl doctor >/dev/null; dcctl job plan - <<END
{command: [date], constraints: [dc.nested-containers == true]}
END' || failed=1
dcctl doctor >doctor || true
sysctl user.max_user_namespaces="$limit"
same $failed 0
says 'cannot make user namespaces, because a trial nested container has failed' cat doctor
says 'Raise the sysctl user.max_user_namespaces' cat doctor
eventually says '^0$' sh -c 'dcctl doctor | grep -c "trial nested"'

# Only Ubuntu's kernel refuses them to programs without a profile. Here the daemon gets a profile that refuses them.
grep -q userns_create /sys/kernel/security/apparmor/features/namespaces/mask 2>/dev/null || exit 0
apparmor_parser --replace --skip-cache <<'END'
abi <abi/4.0>,
profile no-userns flags=(attach_disconnected,mediate_deleted) {
	file, network, unix, dbus, capability, signal, ptrace, mount, umount, pivot_root, mqueue, change_profile,
}
END
echo AppArmorProfile=no-userns >>/run/systemd/system/dcd.service.d/test.conf
systemctl daemon-reload
systemctl restart dcd
eventually says 'a trial nested container has run' journalctl "_PID=$(systemctl show -P MainPID dcd)"
same "$(run profiled 'user: nobody' "unshare -Urmpf --mount-proc $label")" 'dc-nested (unconfined)'
same "$(run root '' "$label")" 'no-userns (enforce)'
echo -n dc-nested >/sys/kernel/security/apparmor/.remove
same "$(run unloaded 'user: nobody' "unshare -Urm $label")" 'dc-nested (unconfined)'
