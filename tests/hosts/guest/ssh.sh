# A workspace outlives its connections and `systemctl restart`. It has its own localhost, its user's name, and a limit.
rm -f /dc/data/home/ada/page
ssh-keygen -q -t ed25519 -N '' -f key
ssh-keygen -q -t ed25519 -N '' -f second
mkdir -p /dc/auth/users/ada
cat key.pub second.pub >/dc/auth/users/ada/keys
dcctl ssh start --memory 200M
trap 'dcctl ssh stop' EXIT
echo "cluster $(dcctl ssh hostkey)" >known
printf '%s\n' 'HostName 127.0.0.1' 'Port 2222' 'User ada' 'HostKeyAlias cluster' "UserKnownHostsFile $PWD/known" \
	'BatchMode yes' 'IdentitiesOnly yes' 'KexAlgorithms curve25519-sha256' >config
with() { timeout 200 ssh -F config -i "$1" cluster "${@:2}"; }
get() { printf 'GET /page HTTP/1.0\r\n\r\n' | with key -W localhost:8000 | tail -n 1; }

same "$(with key 'echo $(whoami) $HOME; touch /var/tmp/a $XDG_RUNTIME_DIR/a')" 'ada /dc/data/home/ada'
with key 'echo mine >page; setsid -f busybox httpd -f -p 127.0.0.1:8000 </dev/null &>/dev/null'
with second 'setsid -f sleep 9999 </dev/null &>/dev/null'
eventually says '^mine$' get
same "$(ss -Htln 'sport = 8000')" ''
says 'connection refused' with key -W localhost:22
says "^SSH-2.0-OpenSSH_$openssh" with key -R 2200:127.0.0.1:22 'head -n 1 </dev/tcp/127.0.0.1/2200'
says ED25519 ssh-agent sh -c 'ssh-add -q key && ssh -F config -i key -A cluster ssh-add -l'
says 'ran out of memory' with key 'dd if=/dev/zero of=/dev/null count=1 bs=400M'

systemctl restart dcd
eventually says '^mine$' get
says 'ran out of memory' with key 'dd if=/dev/zero of=/dev/null count=1 bs=400M'
same "$(with key pgrep -cx sleep)" 1
cat key.pub >/dc/auth/users/ada/keys
eventually says '^0$' with key pgrep -cx sleep
says '^mine$' get
