# What the release writes after a restart. It is killed right after the last line.

# The workspace still runs then.
chown 0 data/home
chmod 755 data/home
install -d -o 61001 -g 61002 -m 700 data/home/ada # a new one would get this machine's /etc/skel
dcctl ssh start --port 0 --linger 30d
gateway=$(dcctl ssh status --json | jq -r '.endpoints[0]')
echo "cluster $(dcctl ssh hostkey)" >"$scratch/known_hosts"
install -m 600 data/notes/key "$scratch/ada"
ssh -F none -i "$scratch/ada" -o IdentityAgent=none -o BatchMode=yes -o HostKeyAlias=cluster \
	-o UserKnownHostsFile="$scratch/known_hosts" -p "${gateway##*:}" "ada@${gateway%:*}" \
	'cat /dc/data/team/file >copy && sync copy && setsid -f sleep infinity >/dev/null 2>&1' </dev/null
echo stop >jobs/ssh/ctl
cat jobs/ssh/wait
grep '^running 1' jobs/ssh-ada-workspace/status
chown 1000 data/home
chmod 750 data/home

. "$testdata/0.14/write-more.sh"
