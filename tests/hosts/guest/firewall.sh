# The doctor finds a firewall that lets only the daemons' port through. The second node is a worker in a namespace.
. /opt/hosts/guest/second
firewalld() { if systemctl --quiet is-active firewalld; then firewall-cmd "$@"; fi; }
trap 'set +eu; nft delete table inet wall; remove_second; firewalld --reload' EXIT
firewalld --zone=trusted --add-interface=outer
join_second
eventually says '^ok' findings firewall

for rule in 'drop:no answer' 'reject with icmpx admin-prohibited:no route to host'; do
	nft "add table inet wall; flush table inet wall; add chain inet wall in { type filter hook input priority 0; }
		add rule inet wall in iif outer tcp flags syn / syn,ack tcp dport != 7770 ${rule%:*}"
	eventually says "^warning cannot reach the ports of tasks on debian .*${rule#*:}" findings firewall
done
