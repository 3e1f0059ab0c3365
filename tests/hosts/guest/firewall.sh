# The doctor finds a firewall that lets only the daemons' port through. The second node is a worker in a namespace.
ip netns add second
ip link add outer up type veth peer name inner netns second
ip address add 10.77.0.1/24 dev outer
there() { nsenter --net=/run/netns/second "$@"; }
there sh -ec 'ip link set lo up; ip link set inner up; ip address add 10.77.0.2/24 dev inner
	ip route add default via 10.77.0.1'
node=$(mktemp -d /var/tmp/second.XXXXXX) name=second-$RANDOM
mkdir "$node/dc"
trap 'set +e; nft flush ruleset; dcctl node rm $name; systemctl stop $name; ip netns delete second' EXIT
there dcd join --token "$(dcctl node token --role worker)" --dir "$node/state" --mount "$node/dc" --listen 10.77.0.2:7770 \
	--name $name
systemd-run --unit $name -p KillSignal=INT -p NetworkNamespacePath=/run/netns/second dcd run --dir "$node/state"
eventually says '^ok' findings firewall

for rule in 'drop:no answer' 'reject with icmpx admin-prohibited:no route to host'; do
	nft "flush ruleset; add table inet wall; add chain inet wall in { type filter hook input priority 0; }
		add rule inet wall in iif outer tcp flags syn / syn,ack tcp dport != 7770 ${rule%:*}"
	eventually says "^warning cannot reach the ports of tasks on debian .*${rule#*:}" findings firewall
done
